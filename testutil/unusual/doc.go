// Package unusual tests real workers against embedded brokers that send unusual responses; see
// [github.com/kafka-marshal/marshal/testutil.Cluster.RespondUnusually]. It contains only tests.
//
// Workers join, exit and crash while partition leaders move, and a broker may lose its controller.
// The checkers of package testutil then look for lost messages, overlapping owners and regressions.
// Each worker reads with a randomly chosen API. Those that use Run or RunBatch also check the order
// of the messages of each key.
//
// Each seed runs on an in-memory network and the fake clock of testing/synctest, so the default
// lease and timeouts take no real time. A seed determines the scenario and each client's sequence
// of responses. It does not determine goroutine scheduling, so reproducing a failure may take a few
// runs.
//
// Run the tests with make:
//
//	make unusual SEEDS=500
//	make unusual SEEDS=1 FIRST=42 LOGS=dir    # keep the workers' logs
//	make unusual SEEDS=20 BREAK=emptyfetch    # break a protocol rule; the run must fail
package unusual
