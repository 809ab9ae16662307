package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// The kinds of backlog. Each is also the name that selects its workloads.
const (
	lagging = "lagging" // a slow handler, near the brokers
	distant = "distant" // a handler that does nothing or only copies, behind a link
)

// distantNetwork is a link to another continent.
var distantNetwork = network{roundTrip: 100 * time.Millisecond, rate: 60e6}

// regionalNetwork is a link to a nearby region.
var regionalNetwork = network{roundTrip: 20 * time.Millisecond, rate: 250e6}

// network returns the link of a distant workload.
func (c content) network() network {
	if c.emits() {
		return regionalNetwork
	}
	return distantNetwork
}

// minCopyRates is the least share of franz-go's rate for each distant workload that emits.
var minCopyRates = map[string]float64{"distant_once": 0.4, "distant_emit": 0.45}

const minBytesTopic = "lag_minbytes"

// allBacklogs returns the workloads of a worker that has fallen behind. In each pair of modes, the second is
// the peer of the first.
func allBacklogs() []content {
	const slow = 3 * time.Millisecond
	both := []string{"marshal-by-key", "franz-by-key", "marshal-by-partition", "franz-by-partition"}
	// A record takes about 1,000 bytes, so Records is also the size of a batch in KB.
	cs := []content{
		{Name: "lag_100k", Backlog: lagging, Spread: 100, Records: 100, N: 160_000, Delay: slow, Modes: both, optional: true},
		{Name: "lag_250k", Backlog: lagging, Spread: 120, Records: 250, N: 180_000, Delay: slow, Modes: both},
		{Name: "lag_900k", Backlog: lagging, Spread: 120, Records: 900, N: 216_000, Delay: slow, Modes: both, optional: true},
		{Name: "lag_900k_zstd", Backlog: lagging, Spread: 120, Records: 900, N: 216_000, Delay: slow, Modes: both, optional: true, Codec: "zstd", Padding: 750},
		{Name: minBytesTopic, Backlog: lagging, Spread: 8, Records: 500, N: 96_000, Delay: slow, Modes: []string{"marshal-minbytes", "marshal-no-minbytes"}, optional: true},
		{Name: "distant_950k", Backlog: distant, Spread: 100, Records: 950, N: 190_000, Modes: both[:2]},
		{Name: "distant_50k", Backlog: distant, Spread: 100, Records: 50, N: 200_000, Modes: both[:2], optional: true},
		{Name: "distant_500k", Backlog: distant, Spread: 400, Records: 500, N: 200_000, Modes: both[:2], optional: true},
	}
	copied := func(name string, modes ...string) content {
		return content{Name: name, Backlog: distant, Spread: outputPartitions, Inputs: outputPartitions, HashedKeys: true,
			Records: 500, N: 200_000, Modes: modes, optional: true}
	}
	cs = append(cs, copied("distant_once", "marshal-once", "franz-transact"), copied("distant_emit", "marshal-emit", "franz-emit"))
	for i := range cs {
		c := &cs[i]
		c.Size, c.Keys = 980, 12_000
		if c.Codec == "" {
			c.Codec = "none"
		}
	}
	return cs
}

// backlogContents returns the selected backlogs.
func backlogContents() []content {
	cs := slices.DeleteFunc(allBacklogs(), func(c content) bool { return !c.wanted() })
	for i := range cs {
		if c := &cs[i]; *quick && len(c.Modes) > 2 {
			c.Modes = c.Modes[2:] // order by partition, which is the harder case
		}
	}
	return cs
}

// compareBacklogs measures the selected backlogs.
func compareBacklogs(ctx context.Context) (all []readings, err error) {
	for _, c := range backlogContents() {
		n := min(*rounds, keyedRounds)
		if *quick || c.Backlog == lagging { // the bytes hardly vary, and the handler sets the rate
			n = 1
		}
		rs, err := readBacklog(ctx, c, n)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", c.Name, err)
		}
		rs.printVerdicts()
		all = append(all, rs)
	}
	return all, nil
}

func readBacklog(ctx context.Context, c content, rounds int) (rs readings, err error) {
	fmt.Printf("writing %s, on %d partitions\n", c, c.Spread)
	rs = readings{content: c}
	var stored atomic.Int64
	if err := fillCounting(ctx, c, &stored); err != nil {
		return rs, err
	}
	defer func() { err = errors.Join(err, remove(c)) }()
	for i := range rounds {
		round := map[string]result{}
		for _, mode := range c.modesOfRound(i) {
			r, err := readChecked(ctx, nil, mode, c)
			if err != nil {
				return rs, fmt.Errorf("round %d, %s: %w", i+1, mode, err)
			}
			r.Stored = stored.Load()
			round[mode] = r
			fmt.Printf("%s round %d  %-20s %5.2f times %.1f MB  %5.1f MB/s  %5.1f with the start  first data after %.2f s  %4.0f MiB\n",
				c.Name, i+1, mode, downloads(r), float64(r.Stored)/1e6, dataRate(r), rateWithStart(r), firstData(r), rss(r))
		}
		rs.Rounds = append(rs.Rounds, round)
	}
	return rs, nil
}

// The figures of a backlog. Rates are in MB of values a second.
func downloads(r result) float64     { return float64(r.Downloaded) / float64(r.Stored) }
func firstData(r result) float64     { return r.FirstData }
func dataRate(r result) float64      { return float64(r.Bytes) / 1e6 / (r.Seconds - r.FirstData) }
func rateWithStart(r result) float64 { return float64(r.Bytes) / 1e6 / r.Seconds }

// backlogBars returns the thresholds of the backlogs.
func backlogBars() (bars []bar) {
	for _, c := range allBacklogs() {
		atLeast := func(figure string, of func(result) float64, limit float64) bar {
			return bar{name: figure + "_" + c.Name, unit: "ratio", limit: limit, least: true, value: func(m measured) float64 { return m.topic(c.Name).toPeer(of) }}
		}
		switch {
		case c.Name == minBytesTopic:
			bars = append(bars, atLeast("rate", rateWithStart, 0.95)) // no slower, apart from the noise of one round
		case c.emits():
			bars = append(bars, atLeast("rate", dataRate, minCopyRates[c.Name]))
		case c.Backlog == distant:
			bars = append(bars, atLeast("rate", dataRate, 0.9), atLeast("rate_with_start", rateWithStart, 0.7))
		default:
			bars = append(bars, bar{name: "downloads_" + c.Name, unit: "ratio", limit: 1.2, value: func(m measured) float64 {
				rs := m.topic(c.Name)
				return larger(median(rs.values(downloads, "marshal-by-key")), median(rs.values(downloads, "marshal-by-partition")))
			}})
		}
	}
	return bars
}

// backlogTable has a row for each mode of each backlog of a kind that is only read. It is empty if
// there are none.
func backlogTable(all []readings, kind string) string {
	var rows strings.Builder
	for _, rs := range all {
		if rs.Backlog != kind || rs.emits() {
			continue
		}
		for _, mode := range rs.Modes {
			mid := func(of func(result) float64) float64 { return median(rs.values(of, mode)) }
			fmt.Fprintf(&rows, "| %s | %s | %.2f | %.1f | %.1f | %.2f | %.0f |\n",
				rs.Name, mode, mid(downloads), mid(dataRate), mid(rateWithStart), mid(firstData), mid(rss))
		}
	}
	if rows.Len() == 0 {
		return ""
	}
	return "| workload | mode | downloaded ÷ backlog | MB/s from the first data | MB/s with the start | first data, s | peak RSS, MiB |\n" +
		"|---|---|---:|---:|---:|---:|---:|\n" + rows.String()
}

// copiedTable has a row for each mode of each backlog that is copied. It is empty if there are none.
func copiedTable(all []readings) string {
	var rows strings.Builder
	for _, rs := range all {
		if rs.Backlog == "" || !rs.emits() {
			continue
		}
		for _, mode := range rs.Modes {
			mid := func(of func(result) float64) float64 { return median(rs.values(of, mode)) }
			fmt.Fprintf(&rows, "| %s | %s | %.1f | %.1f | %.2f | %.0f |\n",
				rs.Name, mode, mid(dataRate), mid(rateWithStart), mid(cpuPerMillion), mid(rss))
		}
	}
	if rows.Len() == 0 {
		return ""
	}
	return "| workload | mode | MB/s from the first data | MB/s with the start | CPU s per million | peak RSS, MiB |\n" +
		"|---|---|---:|---:|---:|---:|\n" + rows.String()
}
