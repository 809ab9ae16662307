// Command control compares Marshal's rebalancing with that of other clients, on one real broker and in
// the same run. The others are sarama's ConsumerGroup, kafka-go's Reader and franz-go's group, each with
// every rebalance protocol that it has: eager, cooperative or that of KIP-848.
//
//	go run ./control -brokers 127.0.0.1:9092
//
// Every member is a separate process that runs this program. Three members share 100 or 900 partitions
// under a steady load. A fourth joins and leaves gracefully, and then one of the others is killed. The
// remaining figures are for Marshal only: handovers, crashes, a cold start, and the CPU time of an idle
// member.
//
// A figure that has a threshold is printed as "bar NAME VALUE UNIT limit<=X met|missed", and any other
// as "peer NAME CLIENT VALUE UNIT".
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"regexp"
	"runtime/pprof"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var (
	brokers  = flag.String("brokers", "127.0.0.1:9092", "bootstrap addresses, with commas")
	quick    = flag.Bool("quick", false, "fewer samples, and no peers with 900 partitions: some five minutes")
	markdown = flag.String("markdown", "", "write the section of docs/contributing/benchmarks.md there")
	rounds   = flag.Int("rounds", 3, "how often each client goes through the changes")
	only     = flag.String("only", "", "measure only what matches: join, handover, kill9, cold, idle")
	choice   = flag.String("clients", "", "of these clients only, with commas; default all")
	sizes    = flag.String("partitions", "100,900", "with so many partitions")
	details  = flag.Bool("details", false, "say where the longest gaps were")
	released = flag.String("released", "", "this program, built with the last release; without it, idle CPU is not judged")
	logs     = flag.String("logs", "", "a folder for the log files of our members")

	role        = flag.String("role", "", "what a process started by this program is: member or load")
	argument    = flag.String("argument", "", "and what it does, as JSON")
	roleProfile = flag.String("cpuprofile", "", "write CPU profiles of the members, to files that begin so")
)

// order lists the clients in the order in which they are measured and shown.
var order = []string{"ours", "sarama-eager", "sarama-cooperative", "kafka-go", "franz-eager", "franz-cooperative", "kip-848"}

// program is the state of one run of this command.
type program struct {
	ctx          context.Context
	admin        *kgo.Client
	dir          string
	loadedTopics map[int]*loadedTopic // by partition count
	report       report
}

func main() {
	flag.Parse()
	var err error
	switch *role {
	case "member":
		err = profiled(func() error { return serve(*argument) })
	case "load":
		err = produce(*argument)
	default:
		err = measureAll()
	}
	if err != nil {
		log.Fatal(err)
	}
}

func profiled(f func() error) error {
	if *roleProfile == "" {
		return f()
	}
	out, err := os.Create(*roleProfile)
	if err != nil {
		return err
	}
	defer out.Close()
	if err := pprof.StartCPUProfile(out); err != nil {
		return err
	}
	defer pprof.StopCPUProfile()
	return f()
}

func measureAll() (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	p := &program{ctx: ctx, loadedTopics: map[int]*loadedTopic{}}
	if p.dir, err = os.MkdirTemp("", "control"); err != nil {
		return err
	}
	defer os.RemoveAll(p.dir)
	if p.admin, err = newProducer(splitAddresses(*brokers)); err != nil {
		return err
	}
	defer p.admin.Close()
	defer p.close()
	if err := p.everything(); err != nil {
		return err
	}
	if *markdown != "" {
		if err := os.WriteFile(*markdown, []byte(p.report.table()), 0o644); err != nil {
			return err
		}
	}
	if p.report.missed > 0 {
		fmt.Printf("%d bars missed\n", p.report.missed)
	}
	return nil
}

func (p *program) say(format string, args ...any) {
	fmt.Printf(time.Now().Format("15:04:05 ")+format+"\n", args...)
}

func (p *program) everything() error {
	wanted, err := regexp.Compile(*only)
	if err != nil {
		return err
	}
	for _, part := range []struct {
		name string
		run  func() error
	}{{"join", p.changes}, {"handover", p.handoverBars}, {"kill9", p.crashBars}, {"cold", p.coldBar}, {"idle", p.idleBar}} {
		if !wanted.MatchString(part.name) {
			continue
		}
		if err := part.run(); err != nil {
			return fmt.Errorf("%s: %w", part.name, err)
		}
	}
	return nil
}

// changes measures a join, a leave and a kill with each client in turn, for several rounds.
func (p *program) changes() error {
	var runs []run
	n := *rounds
	if *quick {
		n = 1
	}
	for range n {
		for size := range strings.SplitSeq(*sizes, ",") {
			var partitions int
			if _, err := fmt.Sscan(size, &partitions); err != nil || periods[partitions] == 0 {
				return fmt.Errorf("%q partitions: 100 or 900", size)
			}
			for _, client := range order {
				if *choice != "" && !strings.Contains(","+*choice+",", ","+client+",") || *quick && client != "ours" && partitions > 100 {
					continue
				}
				r, err := p.measure(client, partitions)
				if err != nil {
					return err
				}
				p.say("%-18s %3d partitions: in quiet the longest gap was %.0f ms, the machine %.0f %% busy", client, partitions,
					float64(r.quiet.Microseconds())/1e3, 100*r.busy)
				runs = append(runs, r)
			}
		}
	}
	p.report.matrix(runs)
	return nil
}

func (p *program) handoverBars() error {
	joins, leaves, err := p.handovers(samples(500, 60))
	if err != nil {
		return err
	}
	all := append(joins, leaves...)
	p.say("%d hand-overs: joining p50 %.1f p99 %.1f ms, leaving p50 %.1f p99 %.1f ms, longest %.1f ms", len(all),
		quantile(joins, 0.5), quantile(joins, 0.99), quantile(leaves, 0.5), quantile(leaves, 0.99), quantile(all, 1))
	p.report.bar("handover_p50_ms", quantile(all, 0.5), "ms", 15)
	if *quick { // too few samples for a verdict
		p.report.peer("handover_p99_ms", "ours", quantile(all, 0.99), "ms")
	} else {
		p.report.bar("handover_p99_ms", quantile(all, 0.99), "ms", 60)
	}
	return nil
}

// crashBars measures crashes with a lease of one second, so that many kills take only minutes.
func (p *program) crashBars() error {
	beyond, err := p.crashes(samples(24, 6), time.Second)
	if err != nil {
		return err
	}
	p.say("%d crashes, with a lease of 1 s", len(beyond))
	p.report.bar("kill9_median_ms", quantile(beyond, 0.5), "ms", 150)
	p.report.bar("kill9_max_ms", quantile(beyond, 1), "ms", 300)
	return nil
}

func (p *program) coldBar() error {
	for _, processes := range []int{1, 4} {
		var took []float64
		for range samples(5, 2) {
			t, err := p.cold(processes, 1000)
			if err != nil {
				return err
			}
			p.say("cold start of %d: %.2f s", processes, t)
			took = append(took, t)
		}
		name := "cold_1000_s"
		if processes > 1 {
			name = fmt.Sprintf("cold_1000_by_%d_s", processes)
		}
		p.report.bar(name, quantile(took, 0.5), "s", 2)
	}
	return nil
}

// idleBar measures a group of this version and one of the last release at the same time, so that
// both meet the same conditions.
func (p *program) idleBar() error {
	const members, partitions = 100, 1000
	d := time.Duration(samples(60, 30)) * time.Second
	var before float64
	var releasedErr error
	var wg sync.WaitGroup
	if *released != "" {
		wg.Go(func() { before, releasedErr = p.idle("idle-released", *released, members, partitions, d) })
	}
	percent, err := p.idle("idle", "", members, partitions, d)
	wg.Wait()
	if err := errors.Join(err, releasedErr); err != nil {
		return err
	}
	p.report.peer("idle_cpu_percent", "ours", percent, "%")
	if *released != "" {
		p.report.bar("idle_cpu_to_release", percent/before, "ratio", 1.15)
	}
	return nil
}

// samples returns the number of samples to take: n, or few with -quick.
func samples(n, few int) int {
	if *quick {
		return few
	}
	return n
}
