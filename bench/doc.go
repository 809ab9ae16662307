// Command bench compares Marshal's read paths with the consumer groups of franz-go, sarama and
// kafka-go. `make bench` runs it. docs/contributing/benchmarks.md describes the method and has the
// results.
//
//	bench -brokers 127.0.0.1:9092            write the topics, read them with every client, print the tables and the bars
//	bench -brokers … -profile DIR            a CPU profile of each path, and its ten largest costs
//	bench -brokers … -mode M -topic T -n N   read once and print the result as JSON: what each run does, in a process of its own
//	bench -markdown PAGE -insert NAME=FILE   put a text into a page, between its markers
//	bench -serve                             an embedded broker, until it is told to end
//
// TestCoordinationCost measures coordination traffic on a fake clock; that page has its commands.
//
// # Variables of make bench
//
//   - QUICK=1 runs the 100 B topics at half size, shorter live workloads, two backlogs and the microbenchmarks. It
//     takes 10 to 15 minutes.
//   - EMBEDDED=1 uses the embedded broker and half the messages, and leaves out the _secure workloads.
//   - TOPICS=100b,tail_5k runs only the named topics and workloads of docs/contributing/benchmarks.md. The names
//     live, run (concurrent handlers), once, forward, lagging, distant, micro (needs no Kafka) and options each
//     select a section. The last one runs only if it is named.
//   - BROKERS=3 starts three brokers, and leaves out the _secure workloads. With MARKDOWN, it regenerates only the
//     tables for three brokers: those of the lagging workloads, distant_once and distant_emit.
//   - CONTROL=idle runs only the rebalancing parts that match this regular expression: join, handover,
//     kill9, cold and idle.
//   - ROUNDS=7 is the number of times that each client reads each topic.
//   - COMMIT=13aa29e3 measures the library of that commit, with the working tree's workloads and
//     thresholds. They need 0.13.0 (da17c2b0) or later.
//   - BESIDE=13aa29e3 also runs the library of that commit in each round of the workloads in overhead.go, and
//     prints the ratios of both to the workload's peer and to each other.
//   - RESULTS=file accumulates partial runs in a file. Use a separate file for each commit.
//   - STRICT=1 fails if a threshold is missed.
//   - MARKDOWN=docs/contributing/benchmarks.md regenerates that page's figures and chart.
//   - PROFILES=bin/profiles writes CPU profiles instead, and prints the ten largest costs of each.
//
// # Thresholds
//
// bars.go, worker.go, live_report.go, calls.go and backlog.go set the thresholds, which the code and the output call bars.
// Most are ratios to another program in the same run: a peer (another client library), the floor (the
// work that no client can avoid), or Marshal's last release, which is built for the run. So they do not
// depend on the speed of the machine.
//
// A quick run has too few samples for a p99, so it prints those figures without a verdict. The
// handover, crash and startup times still have absolute limits, which a slow machine can miss.
package main
