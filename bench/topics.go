package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// content describes a workload: what its topic holds, and which modes read it.
type content struct {
	Name    string
	Size    int    // bytes of a value
	Codec   string // none, lz4, zstd, snappy or gzip
	Records int    // in a batch; 0: as many as a batch of 1 MB holds before it is compressed
	N       int64  // messages
	Modes   []string

	optional  bool // a quick run leaves it out unless it is named
	onlyNamed bool // every run leaves it out unless it is named
	allRounds bool // it is not limited to keyedRounds

	// For the topics that concurrent handlers read.
	Keys    int           // distinct keys; 0 gives each record its own
	Zipf    bool          // keys follow a Zipf distribution instead of a uniform one
	Delay   time.Duration // the time that the handler sleeps
	Compute time.Duration // the time that it computes
	Inputs  int32         // if set, the topic has this many partitions, and the handler emits each message

	UsesContext bool // the handler calls Done on its context
	Headers     int  // of each record

	// For the live workloads.
	Partitions int32
	Rate       int   // messages produced per second, of which N are measured; 0 for a backlog
	Workers    int   // goroutines that call the handler; 0: the one that reads
	Limit      int64 // if set, the run ends after this many messages and measures the turns of partitions
	Secure     bool  // with TLS and SASL, on secureNetwork

	// For the backlogs, which also have Keys and Delay.
	Backlog string // lagging or distant
	Spread  int32  // partitions
	Padding int    // bytes of a value that are always the same

	// HashedKeys puts each key in the partition that Java's producer would choose. Otherwise the
	// partition is the key's number modulo the partition count.
	HashedKeys bool
}

func (c content) live() bool { return c.Partitions > 0 }

const keyedPartitions = 4

func (c content) keyed() bool { return c.Keys > 0 }

func (c content) emits() bool { return c.Inputs > 0 }

func (c content) partitions() int32 {
	if c.Backlog != "" {
		return c.Spread
	}
	if c.emits() {
		return c.Inputs
	}
	if c.live() {
		return c.Partitions
	}
	if c.keyed() {
		return keyedPartitions
	}
	return partitions
}

// keyedContents returns the topics on which Run and RunBatch are compared with their peers.
func keyedContents() []content {
	const slow = 10 * time.Millisecond
	cs := []content{
		{Name: "run_noop", Keys: 10_000, N: 2_000_000},
		{Name: "run_10ms", Keys: 10_000, N: 300_000, Delay: slow, Modes: []string{"no-kafka"}},
		{Name: "run_noop_zipf", Keys: 10_000, Zipf: true, N: 1_000_000},
		{Name: "run_10ms_zipf", Keys: 10_000, Zipf: true, N: 4_000, Delay: slow}, // the hottest key limits the rate
		{Name: "run_noop_100k", Keys: 100_000, N: 1_000_000},
		{Name: "run_10ms_100k", Keys: 100_000, N: 300_000, Delay: slow},
		{Name: "run_2us", Keys: 10_000, N: 2_000_000, Compute: 2 * time.Microsecond},
		{Name: "run_20us", Keys: 10_000, N: 300_000, Compute: 20 * time.Microsecond},
	}
	for i := range cs {
		c := &cs[i]
		c.optional = i >= 2
		c.Size, c.Codec = 100, "none"
		c.Modes = append(c.Modes, "marshal-run")
		if c.Delay == 0 || !*quick {
			c.Modes = append(c.Modes, "franz-pool")
		}
		if *classPath != "" && c.Compute == 0 {
			c.Modes = append(c.Modes, jvmMode)
		}
	}
	return slices.DeleteFunc(slices.Concat(workerContents(), cs, batchContents(), onceContents(), forwardContents(), optionContents()), func(c content) bool { return !c.wanted() })
}

var (
	everyone = []string{"marshal-batches", "franz-group", "marshal-fetch", "sarama-group", "marshal-messages", "kafkago-reader", "marshal-channel", "franz-group-mark", "marshal-reader", "kafkago-partition"}
	withBest = []string{"marshal-batches", "franz-group", "marshal-fetch", "sarama-group", "kafkago-reader"} // for topics whose bar compares with the best peer
	few      = []string{"marshal-batches", "franz-group", "marshal-fetch", "sarama-group"}
)

// contents returns the topics on which the read paths are compared. Every mode reads the plain topic.
// The others are read by the modes that a bar needs, and by a few more for comparison.
func contents() (cs []content) {
	add := func(size int, codec string, records int, n int64, modes []string) {
		name := map[int]string{100: "100b", 1024: "1k"}[size]
		if codec != "none" {
			name += "_" + codec
		}
		if records > 0 {
			name += "_small"
		}
		if *quick {
			n /= 2
		}
		if *embedded {
			n /= 2
		}
		c := content{Name: name, Size: size, Codec: codec, Records: records, N: n / partitions * partitions, Modes: modes, optional: size > 100 || records > 0}
		if c.wanted() {
			cs = append(cs, c)
		}
	}
	add(100, "none", 0, 4_000_000, everyone)
	for _, codec := range []string{"lz4", "zstd", "snappy", "gzip"} {
		if *quick {
			add(100, codec, 0, 2_000_000, few[:2])
			continue
		}
		add(100, codec, 0, 2_000_000, few)
	}
	add(100, "none", 100, 2_000_000, few)
	add(100, "lz4", 100, 2_000_000, few)
	for _, codec := range []string{"none", "lz4", "zstd", "snappy"} {
		add(1024, codec, 0, 500_000, withBest)
	}
	add(1024, "gzip", 0, 200_000, withBest)
	add(1024, "none", 100, 500_000, few)
	return cs
}

// topic returns the topic's name. It includes the process ID, so that topics left by an interrupted run
// are never reused.
func (c content) topic() string { return fmt.Sprintf("bench-%d-%s", os.Getpid(), c.Name) }

// section returns the name that selects the topic together with others of its kind, if there is one.
func (c content) section() string {
	switch {
	case c.comparesOptions():
		return optionsSection
	case c.Backlog != "":
		return c.Backlog
	case c.live():
		return "live"
	case c.emits():
		return "once"
	case c.forwards():
		return "forward"
	case c.keyed():
		return "run"
	}
	return ""
}

func (c content) wanted() bool {
	names := strings.Split(*topics, ",")
	implied := *topics == "" && !c.comparesOptions() || c.section() != "" && slices.Contains(names, c.section())
	return slices.Contains(names, c.Name) || implied && !c.onlyNamed && !(*quick && c.optional)
}

// checkSelection rejects a name in -topics that selects nothing.
func checkSelection() error {
	known := []string{"", "run", "once", "forward", "live", lagging, distant, optionsSection, "micro"}
	for _, c := range slices.Concat(contents(), keyedContents(), liveContents(), backlogContents()) {
		known = append(known, c.Name)
	}
	for name := range strings.SplitSeq(*topics, ",") {
		if !slices.Contains(known, name) {
			return fmt.Errorf("there is no workload %q for this broker; docs/contributing/benchmarks.md lists them", name)
		}
	}
	return nil
}

func (c content) String() string {
	if c.Rate > 0 {
		return fmt.Sprintf("%s: %d messages of %d B at %d/s", c.Name, c.N, c.Size, c.Rate)
	}
	batches := "1 MB"
	if c.Records > 0 {
		batches = fmt.Sprintf("%d records", c.Records)
	}
	return fmt.Sprintf("%s: %d messages of %d B, codec %s, batches of %s", c.Name, c.N, c.Size, c.Codec, batches)
}
