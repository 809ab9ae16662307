package statuspage

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/control"
)

// stateView is what the page shows of a group. Times are in Unix milliseconds. Offsets are encoded
// as strings, because JavaScript rounds numbers above 2^53.
type stateView struct {
	Time       int64           `json:"time"`
	Problems   []problemView   `json:"problems"`
	Members    []memberView    `json:"members"`
	Partitions []partitionView `json:"partitions"`
	Series     []point         `json:"series"`
	Running    int             `json:"running"` // workers
	Holds      []string        `json:"holds,omitempty"`
	backlog
}

// backlog describes the unfinished messages of a partition, or of several.
type backlog struct {
	Unfinished int64 `json:"unfinished,string"`
	LagTime    int64 `json:"lagTime"` // the age of the oldest, in milliseconds
}

var unknownBacklog = backlog{unknown, unknown}

func newBacklog(unfinished int64, lagTime time.Duration) backlog {
	if lagTime < 0 {
		return backlog{unfinished, unknown}
	}
	return backlog{unfinished, lagTime.Milliseconds()}
}

// totalBacklog combines what is known. Its age is not 0 while a partition lags by an unknown time.
func totalBacklog(partitions []partitionView) backlog {
	total := unknownBacklog
	for _, p := range partitions {
		total = backlog{addKnown(total.Unfinished, p.Unfinished), max(total.LagTime, p.LagTime)}
	}
	if total.LagTime == 0 && slices.ContainsFunc(partitions, func(p partitionView) bool { return p.LagTime < 0 && p.Lag > 0 }) {
		total.LagTime = unknown
	}
	return total
}

type problemView struct {
	Code      string `json:"code"`
	Severity  string `json:"severity"`
	Partition string `json:"partition,omitempty"`
	Client    string `json:"client,omitempty"`
	Text      string `json:"text"`
	Advice    string `json:"advice,omitempty"`
	Command   string `json:"command,omitempty"`
}

type memberView struct {
	Instance   string  `json:"instance"`
	Client     string  `json:"client"`
	Host       string  `json:"host"`
	Status     string  `json:"status"`
	Drained    bool    `json:"drained,omitempty"`
	Legacy     bool    `json:"legacy,omitempty"`
	Heartbeat  int64   `json:"heartbeat"`
	Partitions int     `json:"partitions"`
	InFlight   int64   `json:"inFlight"`
	Load       float64 `json:"load,omitempty"`
	figures
}

type partitionID struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
}

type offsets struct {
	Next int64 `json:"next,string"`
	End  int64 `json:"end,string"`
}

type partitionView struct {
	partitionID
	offsets
	figures
	backlog
	Owner   string `json:"owner,omitempty"`
	Expired int64  `json:"expired,omitempty"` // when its owner's lease ran out; it stays the owner until it is evicted
	Whole   bool   `json:"whole,omitempty"`   // its topic is claimed as a whole
	Token   int64  `json:"token,string,omitempty"`
	Why     string `json:"why,omitempty"`
	Paused  bool   `json:"paused,omitempty"`
	// Problems are indexes into those of the state, in order.
	Problems []int `json:"problems,omitempty"`
	// Load is its claim's share of the group's load, from 0 to 1.
	Load        float64       `json:"load,omitempty"`
	HandlerTime time.Duration `json:"handlerTime,omitempty"`

	instance    string
	condition   marshal.Condition // the first that its owner has published, if any
	topicPaused bool
}

func partitionName(topic string, partition int32) string {
	if partition < 0 {
		return topic + "/*"
	}
	return topic + "/" + strconv.Itoa(int(partition))
}

// newStateView describes a state and records it in the trend.
func newStateView(s *marshal.GroupState, trend *trend, waits *waitMemory) stateView {
	load := totalLoad(s.Keys)
	partitions := partitionViews(s, load)
	trend.record(s.Time, partitions)
	problems := shownProblems(s, partitions, waits)
	return stateView{
		Time: s.Time.UnixMilli(), Problems: problemViews(problems), Members: memberViews(workers(s), partitions, load),
		Partitions: partitions, Series: trend.series, Running: running(s), Holds: holds(s, problems), backlog: totalBacklog(partitions),
	}
}

// workers returns the members without the operators' commands, which join the group while they run.
func workers(s *marshal.GroupState) []marshal.InstanceState {
	return slices.DeleteFunc(slices.Clone(s.Instances), func(in marshal.InstanceState) bool { return control.IsCommand(in.Client) })
}

// running counts the workers that have a lease.
func running(s *marshal.GroupState) int {
	return len(slices.DeleteFunc(workers(s), func(in marshal.InstanceState) bool { return in.Parked || in.Overdue }))
}

func problemViews(problems []marshal.Problem) []problemView {
	views := make([]problemView, len(problems))
	for i, p := range problems {
		views[i] = problemView{Code: p.Code, Severity: p.Severity, Client: p.Client, Text: p.Text, Advice: p.Advice, Command: p.Command}
		if p.Topic != "" {
			views[i].Partition = partitionName(p.Topic, p.Partition)
		}
	}
	return views
}

// partitionViews lists every partition, including those of topics that are claimed as a whole. It leaves
// out the topics that the group has dropped.
func partitionViews(s *marshal.GroupState, load groupLoad) []partitionView {
	paused, resumed := map[partitionID]bool{}, map[partitionID]bool{}
	for _, p := range s.Pauses {
		paused[partitionID{p.Topic, p.Partition}] = true
		for _, partition := range p.Except {
			resumed[partitionID{p.Topic, partition}] = true
		}
	}
	expired := map[string]int64{}
	for _, in := range s.Instances {
		if in.Overdue {
			expired[in.Instance] = in.LastHeartbeat.Add(in.TTL).UnixMilli()
		}
	}
	views := make([]partitionView, 0, len(s.Keys))
	for _, k := range s.Keys {
		if k.Dropped {
			continue
		}
		add := func(partition int32, next, end int64, b backlog) {
			v := partitionView{
				partitionID: partitionID{k.Topic, partition}, offsets: offsets{next, end}, figures: unknownFigures, backlog: b,
				Whole: k.Partition < 0, Token: k.Token, Why: k.Why, Load: load.share(k.Rate, k.Busy), instance: k.Instance,
			}
			if i := slices.IndexFunc(k.Conditions, func(c marshal.Condition) bool { return c.Partition == partition }); i >= 0 {
				v.condition, v.Why = k.Conditions[i], cmp.Or(v.Why, k.Conditions[i].String())
			}
			v.topicPaused = paused[partitionID{k.Topic, -1}] && !resumed[v.partitionID]
			v.Paused = paused[v.partitionID] || v.topicPaused || v.condition.Kind == marshal.ConditionPaused
			if k.Instance != "" { // otherwise Client is a former owner
				v.Owner, v.Expired = k.Client, expired[k.Instance]
			}
			if next >= 0 && end >= 0 {
				v.Lag = max(0, end-next)
			}
			if k.Rate > 0 {
				v.HandlerTime = time.Duration(k.Busy / k.Rate * float64(time.Second))
			}
			views = append(views, v)
		}
		if k.Partition >= 0 { // a topic that does not exist has a key, but no partition
			add(k.Partition, k.Next, k.End, newBacklog(k.Unfinished, k.LagTime))
		}
		for i, next := range k.Parts {
			b := unknownBacklog
			if i < len(k.PartLagTimes) {
				b = newBacklog(k.PartUnfinished[i], k.PartLagTimes[i])
			}
			add(int32(i), next, k.Ends[i], b)
		}
	}
	return views
}

func memberViews(instances []marshal.InstanceState, partitions []partitionView, load groupLoad) []memberView {
	views := make([]memberView, len(instances))
	byInstance := make(map[string]*memberView, len(instances))
	for i, in := range instances {
		views[i] = memberView{
			Instance: in.Instance, Client: in.Client, Host: in.Host, Status: in.Status, Drained: in.Drained, Legacy: in.Legacy,
			Heartbeat: in.LastHeartbeat.UnixMilli(), InFlight: in.InFlight, Load: load.share(in.Rate, in.Busy), figures: unknownFigures,
		}
		if in.Parked { // its last report is out of date
			views[i].InFlight = unknown
		}
		byInstance[in.Instance] = &views[i]
	}
	for _, p := range partitions {
		if owner := byInstance[p.instance]; owner != nil {
			owner.Partitions++
			owner.add(p.figures)
		}
	}
	return views
}

// groupLoad is the sum of the load that owners have published.
type groupLoad struct{ rate, busy float64 }

func totalLoad(keys []marshal.KeyLag) (total groupLoad) {
	for _, k := range keys {
		total.rate += k.Rate
		total.busy += k.Busy
	}
	return total
}

// share returns a fraction of the group's handler time or, if none is measured, of its messages.
func (l groupLoad) share(rate, busy float64) float64 {
	if l.busy > 0 {
		return busy / l.busy
	}
	return rate / cmp.Or(l.rate, 1)
}
