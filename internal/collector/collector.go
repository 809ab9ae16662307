// Package collector turns a consumer's Stats, State, health and events into Prometheus metrics, which
// metrics.go lists. contrib/prometheus exports it to Go workers, and "marshal forward" serves it.
//
// It uses only the public API. No public package of this module may import it, or every worker would link
// Prometheus' client. contrib/prometheus can be built with a later version of this module than it requires,
// so the exported names here must keep working.
package collector

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kafka-marshal/marshal"
)

// DefaultMaxPartitions is the usual limit on the series of each marshal_partition_* metric.
const DefaultMaxPartitions = 256

// A sample of 10,000 partitions takes tens of milliseconds of CPU time, which heartbeats compete
// for. Frequent scrapes of a large group therefore share one.
const (
	largeGroup  = 1000 // partitions
	sampleReuse = time.Second
)

type collector struct {
	consumer      *marshal.Consumer
	maxPartitions int
	descs         [metricCount]*prometheus.Desc
	events        [len(countedEvents)]atomic.Int64
	now           func() time.Time

	mu         sync.Mutex
	sample     []prometheus.Metric
	reuseUntil time.Time
}

// New returns a collector for one consumer, with at most maxPartitions series of each
// marshal_partition_* metric. It counts events until the consumer is terminated.
func New(consumer *marshal.Consumer, maxPartitions int) prometheus.Collector {
	c := &collector{consumer: consumer, maxPartitions: maxPartitions, now: time.Now}
	labels := Labels(consumer)
	for id, d := range definitions {
		c.descs[id] = prometheus.NewDesc("marshal_"+d.name, d.help, strings.Fields(d.labels), labels)
	}
	events := consumer.Events(context.Background())
	go func() {
		for e := range events {
			if i := slices.Index(countedEvents[:], e.Kind); i >= 0 {
				c.events[i].Add(1)
			}
		}
	}()
	return c
}

// Labels returns the labels that all series of a consumer have.
func Labels(consumer *marshal.Consumer) prometheus.Labels {
	name := strings.Join(slices.Sorted(slices.Values(consumer.Topics())), ",")
	if pattern := consumer.Options().TopicPattern; pattern != nil {
		name = pattern.String()
	}
	m := consumer.Marshaler()
	return prometheus.Labels{"group": labelValue(m.GroupID()), "client": labelValue(m.ClientID()), "consumer": labelValue(name)}
}

// labelValue makes a name short and valid UTF-8. A checksum keeps the names that it changes apart.
func labelValue(name string) string {
	const limit = 249 // the longest topic name
	if len(name) <= limit && utf8.ValidString(name) {
		return name
	}
	return fmt.Sprintf("%s~%08x", strings.ToValidUTF8(name[:min(len(name), limit-9)], "?"), crc32.ChecksumIEEE([]byte(name)))
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range c.descs {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	for _, m := range c.metrics() {
		out <- m
	}
}

// metrics takes a sample, unless the previous one can be reused.
func (c *collector) metrics() []prometheus.Metric {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	if now.Before(c.reuseUntil) {
		return c.sample
	}
	s := scrape{collector: c}
	stats, state := c.consumer.Stats(), c.consumer.Marshaler().State()
	if max(len(stats.Partitions), len(state.Keys)) > largeGroup {
		c.reuseUntil = now.Add(sampleReuse)
	}
	s.counters(&stats)
	s.partitions(stats.Partitions)
	s.health(c.consumer.Healthy())
	// While the group's history is being read, and after Terminate, the group's state is unknown, which
	// is not the same as 0.
	if state.Offset >= 0 && !c.consumer.Terminated() {
		topics := slices.Sorted(slices.Values(c.consumer.Topics()))
		state.Keys = slices.DeleteFunc(state.Keys, func(k marshal.KeyState) bool {
			_, subscribed := slices.BinarySearch(topics, k.Topic)
			return !subscribed
		})
		s.group(&state)
		s.conditions(&state)
	}
	s.gauge(seriesOmitted, float64(s.omitted))
	c.sample = s.out
	return c.sample
}

// scrape builds one sample.
type scrape struct {
	*collector
	out     []prometheus.Metric
	series  [metricCount]int // per-partition series so far
	omitted int
}

func (s *scrape) gauge(id metric, value float64, labels ...string) {
	s.out = append(s.out, prometheus.MustNewConstMetric(s.descs[id], prometheus.GaugeValue, value, labels...))
}

func (s *scrape) counter(id metric, value int64, labels ...string) {
	s.out = append(s.out, prometheus.MustNewConstMetric(s.descs[id], prometheus.CounterValue, float64(value), labels...))
}

func (s *scrape) flag(id metric, set bool, labels ...string) {
	value := 0.0
	if set {
		value = 1
	}
	s.gauge(id, value, labels...)
}

func (s *scrape) partitionGauge(id metric, value float64, topic string, partition int32, labels ...string) {
	s.series[id]++
	if s.series[id] > s.maxPartitions {
		s.omitted++
		return
	}
	s.gauge(id, value, append([]string{labelValue(topic), strconv.Itoa(int(partition))}, labels...)...)
}

func (s *scrape) counters(stats *marshal.Stats) {
	for id, value := range map[metric]int64{
		fetchedMessages: stats.Messages, fetchedBytes: stats.Bytes, fetchErrors: stats.Errors, fetchTimeouts: stats.Timeouts,
		claimsStarted: stats.Claims, claimsReleased: stats.Releases, claimsLost: stats.Losses,
		handled: stats.Handled, retries: stats.Retried, deadLetters: stats.DeadLettered,
		postponed: stats.Postponed, unavailable: stats.Unavailable, emitted: stats.Emitted,
	} {
		s.counter(id, value)
	}
	s.gauge(pendingOutputs, float64(stats.PendingOutputs))
	for id, times := range map[metric]marshal.Summary[time.Duration]{handlerTime: stats.HandlerTime, fetchWait: stats.WaitTime} {
		s.out = append(s.out, prometheus.MustNewConstSummary(s.descs[id], uint64(times.Count), times.Sum.Seconds(), nil))
	}
	buckets := map[float64]uint64{}
	for _, b := range stats.HandlerTimes {
		buckets[float64(b.Max)/float64(time.Second)] = uint64(b.Count) // Seconds would round twice, and lengthen the labels
	}
	s.out = append(s.out, prometheus.MustNewConstHistogram(s.descs[handlerTimes], uint64(stats.HandlerTime.Count), stats.HandlerTime.Sum.Seconds(), buckets))
	for i, kind := range countedEvents {
		s.counter(eventCount, s.events[i].Load(), kind.String())
	}
}

func (s *scrape) partitions(all []marshal.PartitionStats) {
	var total marshal.PartitionStats
	unknown, expired := 0, 0
	for _, p := range all {
		total.InFlight += p.InFlight
		total.BufferedBytes += p.BufferedBytes
		total.OldestAge = max(total.OldestAge, p.OldestAge)
		s.partitionGauge(partitionOffset, float64(p.Position), p.Topic, p.Partition)
		if p.LagTime >= 0 {
			total.LagTime = max(total.LagTime, p.LagTime)
			s.partitionGauge(partitionLagTime, p.LagTime.Seconds(), p.Topic, p.Partition)
		}
		if p.Unfinished >= 0 {
			total.Unfinished += p.Unfinished
			s.partitionGauge(partitionUnfinished, float64(p.Unfinished), p.Topic, p.Partition)
		}
		if p.Expired {
			expired++
		}
		if p.Lag < 0 {
			unknown++
			continue
		}
		total.Lag += p.Lag
		s.partitionGauge(partitionLag, float64(p.Lag), p.Topic, p.Partition)
	}
	s.gauge(partitionCount, float64(len(all)))
	s.gauge(lag, float64(total.Lag))
	s.gauge(lagTime, total.LagTime.Seconds())
	s.gauge(unfinished, float64(total.Unfinished))
	s.gauge(expiredPartitions, float64(expired))
	s.gauge(lagUnknown, float64(unknown))
	s.gauge(inFlight, float64(total.InFlight))
	s.gauge(bufferedBytes, float64(total.BufferedBytes))
	s.gauge(oldestInFlight, total.OldestAge.Seconds())
}

func (s *scrape) health(err error) {
	s.flag(healthy, err == nil)
	for kind, target := range problemKinds {
		s.flag(problem, errors.Is(err, target), kind)
	}
}

func (s *scrape) group(state *marshal.State) {
	members := map[string]float64{"alive": 0, "silent": 0, "overdue": 0, "parked": 0}
	for _, i := range state.Instances {
		members[i.Status]++
	}
	for status, n := range members {
		s.gauge(groupMembers, n, status)
	}
	var unowned, paused float64
	for i := range state.Keys {
		k := &state.Keys[i]
		if k.Instance == "" {
			unowned++
		}
		if k.GroupPaused {
			paused++
		}
	}
	s.gauge(groupUnowned, unowned)
	s.gauge(groupPaused, paused)
	s.gauge(groupNotices, float64(len(state.Notices)))
}

// conditions reports on this client's partitions only, so that a fleet exports each one once.
func (s *scrape) conditions(state *marshal.State) {
	client := s.consumer.Marshaler().ClientID()
	count, oldest := map[marshal.ConditionKind]float64{}, map[marshal.ConditionKind]float64{}
	for _, kind := range conditionKinds {
		count[kind] = 0
	}
	for i := range state.Keys {
		k := &state.Keys[i]
		if k.Client != client {
			continue
		}
		for _, c := range k.Conditions {
			age := max(time.Since(c.Since), 0).Seconds()
			count[c.Kind]++
			oldest[c.Kind] = max(oldest[c.Kind], age)
			s.partitionGauge(partitionCondition, age, k.Topic, c.Partition, string(c.Kind))
		}
	}
	for kind, n := range count {
		s.gauge(conditionCount, n, string(kind))
		// Alerts take this age for the time that a partition is stuck, and these partitions make progress.
		if kind != marshal.ConditionHotKey && kind != marshal.ConditionThrottled && kind != marshal.ConditionPassedBack {
			s.gauge(oldestCondition, oldest[kind], string(kind))
		}
	}
	omitted := 0
	for _, i := range state.Instances {
		if i.Client == client {
			omitted += i.OmittedConditions
		}
	}
	s.gauge(conditionsOmitted, float64(omitted))
}
