package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// readings are the results on one topic, by round and mode.
type readings struct {
	content
	Rounds []map[string]result
}

// compare measures one topic at a time. It writes the topic, lets its modes read it in turn for several
// rounds, and deletes it.
func compare(ctx context.Context) (all []readings, err error) {
	warm := content{Name: "warm", Size: 100, Codec: "none", N: 1_000_000, Modes: everyone}
	if len(contents()) == 0 {
		warm.Modes = []string{"marshal-batches", "franz-group"}
	}
	var java jvm
	defer func() { err = errors.Join(err, java.close()) }()
	if !*warmed && *topics != "micro" {
		if _, err := readTopic(ctx, &java, warm, warmRounds()); err != nil {
			return nil, err
		}
	}
	for _, c := range append(contents(), keyedContents()...) {
		n := *rounds
		if c.keyed() && !c.allRounds && (!c.emits() || c.Delay > 0) {
			n = min(n, keyedRounds)
		}
		if c.forwards() && len(c.Modes) == 1 { // only its memory is compared, which hardly varies
			n = 1
		}
		rs, err := readTopic(ctx, &java, c, n)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", c.Name, err)
		}
		rs.printVerdicts()
		all = append(all, rs)
	}
	return all, nil
}

// keyedRounds limits the rounds on a keyed topic, where each read takes seconds. The topics that are copied
// without a delay vary more, so they get all rounds.
const keyedRounds = 3

// warmRounds returns the number of rounds that warm up the broker before anything is measured. The
// broker creates its internal topics when the first group joins. Its JIT compiler is busy for the first
// 40 million messages, which cost up to ten times as much as later ones. The faster a client is, the
// more it suffers from that on two processors.
func warmRounds() int {
	if *embedded {
		return 1
	}
	return 6
}

func readTopic(ctx context.Context, java *jvm, c content, rounds int) (rs readings, err error) {
	fmt.Printf("writing %s\n", c)
	rs = readings{content: c}
	if err := fill(ctx, c); err != nil {
		return rs, err
	}
	defer func() { err = errors.Join(err, remove(c)) }()
	for i := range rounds {
		round := map[string]result{}
		for _, m := range c.modesOfRound(i) {
			r, err := readChecked(ctx, java, m, c)
			if err != nil {
				return rs, fmt.Errorf("round %d, %s: %w", i+1, m, err)
			}
			round[m] = r
			if c.forwards() {
				fmt.Printf("%s round %d  %-20s %6.0f/s\n", c.Name, i+1, m, rate(r))
				continue
			}
			fmt.Printf("%s round %d  %-18s %6.3f M/s  %6.3f CPU s/M", c.Name, i+1, m, rate(r)/1e6, cpuPerMillion(r))
			if m != jvmMode {
				fmt.Printf("  %6.3f allocs  %5.0f B  %4.0f MiB  first after %.2f s", allocs(r), allocBytes(r), rss(r), first(r))
			}
			fmt.Println()
		}
		rs.Rounds = append(rs.Rounds, round)
	}
	return rs, nil
}

// readChecked reads a topic once and checks the result.
func readChecked(ctx context.Context, java *jvm, mode string, c content) (result, error) {
	if mode == jvmMode {
		return java.read(ctx, c) // it may stop early, so it checks only the order
	}
	if c.forwards() {
		return forwardOnce(ctx, mode, c)
	}
	r, err := runWithOutputs(ctx, mode, c)
	if err != nil {
		return r, err
	}
	return r, errors.Join(checkAllRead(r, c), checkCommitted(ctx, r, c))
}

// checkAllRead returns an error unless a run has read exactly the topic's messages. Every mode is
// checked against the same values, so the modes also agree with each other.
func checkAllRead(r result, c content) error {
	if want := sumOf(c); r.Messages != c.N || r.Sum != want {
		return fmt.Errorf("read %d messages with offset checksum %d; the topic has %d with %d", r.Messages, r.Sum, c.N, want)
	}
	return nil
}

// checkCommitted returns an error if a mode that must commit every message in Kafka has not done so
// when its process ends. Marshal's group modes must. Most peers may leave their last messages
// uncommitted: franz-go's group commits only the earlier polls.
func checkCommitted(ctx context.Context, r result, c content) error {
	commitsAll := slices.Contains(ours, r.Mode) || slices.Contains([]string{workerMode, "marshal-run", "marshal-run-batch", "franz-pool"}, r.Mode) ||
		c.comparesOptions() && r.Mode != workerPeerMode || c.emits() || c.Backlog != "" && strings.HasPrefix(r.Mode, "marshal-")
	if !commitsAll {
		return nil
	}
	committed, err := committedBy(ctx, r.Group, c)
	if err == nil && committed != c.N {
		err = fmt.Errorf("%d of %d messages are committed", committed, c.N)
	}
	return err
}

// runMode reads a topic in a process of its own.
func runMode(ctx context.Context, mode string, c content, more ...string) (result, error) {
	self, err := os.Executable()
	if err != nil {
		return result{}, err
	}
	if mode == besideMode {
		p, _ := c.pairing()
		self, mode = *beside, p.mode
	}
	args := append([]string{"-brokers", *brokers, "-topic", c.topic(), "-n", fmt.Sprint(c.N), "-mode", mode,
		"-keys", fmt.Sprint(c.Keys), "-delay", c.Delay.String(), "-steps", fmt.Sprint(stepsFor(c.Compute))}, more...)
	if c.UsesContext {
		args = append(args, "-done")
	}
	if c.live() {
		workload, err := json.Marshal(c)
		if err != nil {
			return result{}, err
		}
		args = append(args, "-live", string(workload))
	}
	if c.Secure {
		relay, stop, err := secureNetwork.listenLinks(*secure)
		if err != nil {
			return result{}, err
		}
		defer stop()
		args = append(args, "-brokers", *secure, "-link", relay, "-ca", *caFile)
	}
	if c.Backlog == distant {
		relays, stop, err := c.network().listenLinks(addresses()...)
		if err != nil {
			return result{}, err
		}
		defer stop()
		args = append(args, "-link", relays, "-handshake", c.network().roundTrip.String())
	}
	cmd := exec.CommandContext(ctx, self, args...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return result{}, err
	}
	var r result
	return r, json.Unmarshal(out, &r)
}
