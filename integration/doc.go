// Package integration holds the end-to-end tests. Worker processes join, exit, crash, freeze and
// restart, while topics change and brokers fail. These commands start a real Apache Kafka and run the
// tests on it:
//
//	make integration                              all tests, on one broker and then on three
//	make integration BROKERS=1 FLOWS=Handover     only the tests whose names match the regular expression FLOWS
//	make environments ONLY=racks                  beside a franz-go group, on other broker versions and settings
//
// Tests print their measurements in lines that contain "figure: ". Those that do not need a real Kafka
// also run on the embedded broker:
//
//	go test -tags integration -v ./integration
//
// # Chaos
//
// "make chaos" runs 19 workers on three brokers for 15 minutes. Three form a group with ExactlyOnce. The
// other 16 have slow handlers, whole-topic claims, BalanceByLoad, CoPartition, topic patterns and aborted
// transactions. Six of those use Run and three RunBatch, with failures, MaxOutage and MaxCrashes, and check
// the order of each key. Nine have hooks. The test kills, freezes and restarts workers and brokers, cuts
// workers' networks, moves leaders, adds partitions, re-creates topics, deletes records, replays messages,
// and forces an election that loses coordination records.
//
// After each fault, every partition must resume delivery, with no loss, overlap or regression. The last
// message processed for a key must be its newest: if one is repeated, so are the later ones that Run
// had finished. Overlaps within one lease of lost coordination records are counted separately, as the
// protocol allows. The run prints recovery times for each kind of fault.
//
// Hooks must not overlap. Messages may come only between a successful OnAssigned and the one OnRevoked
// or OnLost that follows it, and the next owner must wait for a timely OnRevoked.
//
// # Soak
//
// "make soak" runs eight workers on 64 partitions for 30 minutes, with a fault every 20 s. It fails if
// goroutines, open files, memory or coordination traffic grow after the fifth minute, or if an error
// is logged that no fault explains.
//
// # Environments
//
// In each setup below, "make environments" runs a Marshal group beside a franz-go consumer group, both
// with default options, through a first start, a join, a handover and a restart. Then Marshal's worker
// is killed and replaced. A run fails on a lost message, two owners, an offset or fencing token that
// goes back, a redelivery or eviction without a crash, or a finding of "marshal verify". Brokers are
// Kafka 4.4.0 unless stated. Their jars go into tmp/, or KAFKA_CACHE.
//
//   - kafka-2.4, kafka-2.8, kafka-3.9, kafka-4.4: one broker of that release.
//   - racks: three racks with RackAwareReplicaSelector, and workers in each rack.
//   - tiered-storage: at the restart, the next messages and the group's history in __marshal are in
//     the remote tier, whose reads are throttled.
//   - connection-rate-limit: 20 workers start at 4 connections/s. All must read within twice
//     franz-go's time.
//   - msk-defaults: three brokers, a minimum ISR of 2, and unclean leader election on.
//   - broker-down, broker-down-zookeeper: one of three brokers is down at the first start. The second
//     uses Kafka 2.8.2.
//   - high-latency: TLS and SCRAM at a 300 ms round trip, simulated in the client.
//   - slow-dials: each dial takes 1.2 s, simulated in the client.
//   - create-topic-policy: a policy refuses most topic settings, and retention above one day.
//   - few-acls: a consumer group's ACLs, plus Read and Write on an existing coordination topic.
//   - byte-rate-quota: a 2 MB backlog under a quota of 100 kB/s.
//   - idle-connections-closed: the broker closes connections that are idle for 3 s.
//   - compact-by-default: broker defaults of compaction, zstd and automatic topic creation, and no
//     fetch sessions.
//
// broker-dies-kraft and broker-dies-zookeeper (Kafka 2.8.2) take other steps. They kill each of three
// brokers in turn, and measure how long groups with leases of 10, 20 and 30 s, and a franz-go group,
// pause on a partition that has no replica on that broker.
//
// These run only Marshal:
//
//   - emit-on-2.4: idempotent outputs with each codec, on Kafka 2.4.
//   - long-transaction: one message emits 12 MB under a quota of 500 kB/s.
//   - backlog-under-a-quota: 60 MB of outputs at 1 MB/s, with and without ExactlyOnce.
package integration
