package main

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"
)

var (
	brokers   = flag.String("brokers", "127.0.0.1:9092", "bootstrap addresses, with commas")
	quick     = flag.Bool("quick", false, "fewer topics, half of the messages, and no verdict on p99 latencies")
	embedded  = flag.Bool("embedded", false, "the brokers are those of -serve: fewer messages")
	rounds    = flag.Int("rounds", 7, "how often each mode reads each of its topics")
	topics    = flag.String("topics", "", "only these, with commas; run selects all topics for Run and RunBatch, once those for ExactlyOnce, forward those for marshal forward, live all live workloads, lagging and distant those backlogs, options the cost of each option, micro the library's benchmarks")
	library   = flag.String("library", "", "the test binary of the library's root package; empty: without its benchmarks")
	released  = flag.String("released", "", "with -library: the same of the last release")
	beside    = flag.String("beside", "", "this program, built with another commit of the library, which then runs the workloads of overhead.go too")
	results   = flag.String("results", "", "add what is measured to this file, and show all that it has")
	strict    = flag.Bool("strict", false, "a missed bar is an error")
	markdown  = flag.String("markdown", "", "put the tables into this file, between its markers, and draw the chart beside it")
	profiles  = flag.String("profile", "", "write a CPU profile of each path into this folder, and print its costs")
	inserted  = flag.String("insert", "", "with -markdown: only put this in, name=file")
	classPath = flag.String("classpath", "", "the Java class path of parallelconsumer/Peer; empty: without Parallel Consumer")
	command   = flag.String("command", "", "the marshal command; empty: without marshal forward")
	python    = flag.String("python", "", "with -command: a Python that has confluent-kafka; empty: without that comparison")
	secure    = flag.String("secure", "", "the address of the broker's listener with TLS and SASL; empty: without those workloads")
	caFile    = flag.String("ca", "", "with -secure: the certificate of the broker's authority")
	warmed    = flag.Bool("warmed", false, "the broker has served a benchmark before and needs no warm-up")
	serving   = flag.Bool("serve", false, "be an embedded broker")

	mode     = flag.String("mode", "", "read once in this mode")
	topic    = flag.String("topic", "", "with -mode: the topic")
	total    = flag.Int64("n", 0, "with -mode: how many messages it has")
	keyCount = flag.Int("keys", 0, "with -mode: the number of distinct keys")
	delay    = flag.Duration("delay", 0, "with -mode: the time that the handler sleeps")
	steps    = flag.Int("steps", 0, "with -mode: how much the handler computes")
	live     = flag.String("live", "", "with -mode: the live workload, as JSON")
	link     = flag.String("link", "", "with -mode: the addresses of the relays that delay a secure or distant workload, in the order of -brokers")
	cpuFile  = flag.String("cpuprofile", "", "with -mode: write a CPU profile there")

	usesContext = flag.Bool("done", false, "with -mode: the handler calls Done on its context")

	handshake = flag.Duration("handshake", 0, "with -link: the time that a distant workload takes to open a connection")

	postTo   = flag.String("post", "", "with -mode: post -n requests to this URL, instead of reading a topic")
	bodySize = flag.Int("size", 0, "with -post: the bytes of a request's body")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	ctx, cancel := context.WithTimeout(ctx, 2*time.Hour)
	err := run(ctx)
	cancel()
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	switch {
	case *serving:
		return serve(ctx)
	case *postTo != "":
		return postBare(*postTo)
	case *mode != "":
		return readOnce(ctx)
	case *profiles != "":
		return profileAll(ctx)
	case *inserted != "":
		name, file, _ := strings.Cut(*inserted, "=")
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		return insert(*markdown, map[string]string{name: string(text)})
	}
	return measure(ctx)
}

// measure runs the selected workloads. It prints the verdicts of each, and all of them at the end.
func measure(ctx context.Context) (err error) {
	if err := checkSelection(); err != nil {
		return err
	}
	begun := time.Now()
	var m measured
	if m.Topics, err = compare(ctx); err != nil {
		return err
	}
	workloads, err := compareLive(ctx)
	if err != nil {
		return err
	}
	backlogs, err := compareBacklogs(ctx)
	if err != nil {
		return err
	}
	m.Topics = slices.Concat(m.Topics, workloads, backlogs)
	if *library != "" {
		micro, err := measureLibrary(ctx)
		if err != nil {
			return err
		}
		m = m.and(micro)
	}
	if *results != "" {
		if m, err = m.keep(*results); err != nil {
			return err
		}
	}
	verdict, missed := verdicts(m, *quick)
	plain := slices.DeleteFunc(slices.Clone(m.Topics), func(rs readings) bool { return rs.keyed() || rs.live() })
	fmt.Printf("\n%s\n%s\n%s\n%s\n%s\n%s\n%s\n%s\n%s\n%s\n%s\n%s\n%s", tables(plain), workerTable(m.Topics), runTable(m.Topics), batchTable(m.Topics), onceTable(m.Topics),
		emitTable(m.Topics), forwardTable(m.Topics), liveTable(m.Topics), backlogTable(m.Topics, lagging), backlogTable(m.Topics, distant),
		copiedTable(m.Topics), optionsTable(m.Topics), verdict)
	fmt.Printf("\n%s\n", overheadTable(m.Topics, true))
	fmt.Printf("took %v\n", time.Since(begun).Round(time.Second))
	if *markdown != "" {
		if err := publish(m, plain); err != nil {
			return err
		}
	}
	if *strict && missed > 0 {
		return fmt.Errorf("%d bars are missed", missed)
	}
	return nil
}

// publish puts what was measured into the page, and draws the chart beside it.
func publish(m measured, plain []readings) error {
	sections := map[string]string{
		"machine": machine(), "tables": summary(plain), "run": runTable(m.Topics), "live": liveTable(m.Topics),
		"batch": batchTable(m.Topics), "once": onceTable(m.Topics), "emit": emitTable(m.Topics), "micro": microTable(m),
		"forward": forwardTable(m.Topics), lagging: backlogTable(m.Topics, lagging), distant: backlogTable(m.Topics, distant),
		"overhead": overheadTable(m.Topics, false), "copied": copiedTable(m.Topics), "worker": workerTable(m.Topics),
		optionsSection: optionsTable(m.Topics),
	}
	several := len(addresses()) > 1 && !*embedded
	if several { // the page's other figures are for one broker
		sections = map[string]string{"lagging-3": sections[lagging], "copied-3": sections["copied"]}
	}
	if len(m.Topics) == 0 { // no broker was started
		delete(sections, "machine")
	}
	maps.DeleteFunc(sections, func(_, text string) bool { return text == "" }) // not measured in this run
	if err := insert(*markdown, sections); err != nil || several {
		return err
	}
	svg, err := chart(m)
	if err != nil {
		fmt.Println("the chart is not redrawn:", err)
		return nil
	}
	return os.WriteFile(strings.TrimSuffix(*markdown, ".md")+".svg", []byte(svg), 0o644)
}

func addresses() []string { return strings.Split(*brokers, ",") }
