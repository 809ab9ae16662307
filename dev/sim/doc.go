// Package sim proves the shipped protocol code: many real members (internal/protocol/member, with
// history.Log and policy.Planner) over one virtual log, in virtual time, from one seed.
//
// One run is one seed. Everything that happens in it - delays, losses, clock rates, crashes, what the applications do -
// comes from one random source, so the same seed gives the same run, and a seed that failed can be run again with its
// trace. Real time is s.now; no code under test sees it. Every process has three clocks of its own (clock.go) and every
// decision of the code under test is made by these.
//
//	scenario, faults ──> process (start, follow, apply, step) ──> member.Output ──> producer ──> network ──> vlog
//	                         ^                                        |                                       |
//	                         └── fetch <── network <──────────────────┼───────────────────────────────────────┤
//	                                                                  v                                       v
//	                                                     claims, application (S3, S4)          reference world (S1 .. S7)
//
// What must hold (docs/contributing/protocol.md §9) is checked by code that shares nothing with what it checks: the reference (reference.go)
// compares the world before and after each record at the moment when the log takes it; hands.go asks every member after
// each of its steps what it would hand out; app.go judges the hand-outs themselves; quiet.go asks at the end, when
// all faults are over, whether everybody came to rest.
//
// # The checkers of the protocol
//
// Each checker runs the production code against the invariants, using checks that share no code with it.
//
//   - "make explore" covers every reachable state of two or three members, with an adversary that orders,
//     drops and duplicates records and controls time. It misses anything beyond two to four records after
//     a scripted start, or between time steps of a quarter TTL (a twentieth with drift).
//   - "make sim" covers random schedules of 2 to 30 members and 1 to 400 keys under process, clock, network
//     and log faults, with bounds on recovery time and moves. Half are mutations of schedules that reached
//     new coverage. It misses the schedules that it does not draw, and all I/O code.
//   - FuzzApply and TestRandomLogsMatchTheModel compare the world state with a second implementation.
//     They miss time and member behaviour.
//   - "make unusual" runs real workers against an embedded broker that gives seeded, unusual but legal
//     responses. It misses the responses that it does not model.
//   - The demo and the integration tests cover the whole runtime, checked by "marshal verify",
//     testutil.Judge and, independently, porcupine. They miss rare interleavings.
//
// Two targets test the checkers. "make mutants-list" disables each rule marked BREAK= in the
// specification and requires a checker to fail; try "make sim BREAK=margin". "make mutation" makes small
// changes to the pure packages and requires their tests to catch at least 90% of them.
// dev/mutate/survivors.txt explains the harmless exceptions.
//
// No test covers the separate snapshot producer or the 10 s limit on rereading the log.
package sim
