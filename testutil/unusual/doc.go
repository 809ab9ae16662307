// Package unusual tests real workers against embedded brokers that give unusual responses (see
// testutil.Cluster.RespondUnusually). Workers join, exit and crash while leaders move, and the
// checkers of package testutil then look for lost messages, overlapping owners and regressions.
// Each worker reads in a random way, including Run and RunBatch, whose handlers also check key order.
//
// Each seed runs on an in-memory network and the fake clock of testing/synctest, so the default
// lease and timeouts cost no real time. A seed fixes the scenario and each client's sequence of
// responses, but not goroutine scheduling: a failure may need a few runs to show again.
//
//	make unusual SEEDS=500
//	make unusual SEEDS=1 FIRST=42 LOGS=dir    # keep the workers' logs
//	make unusual SEEDS=20 BREAK=emptyfetch    # must fail
package unusual
