// Package sim is a deterministic simulator of the coordination protocol. It runs many real members
// (internal/protocol/member, with history.Log and policy.Planner) against a virtual coordination topic,
// in virtual time.
//
// A seed determines a whole run. All delays, losses, clock rates, crashes and actions of the
// applications come from one random source, so a failed seed can be run again with a trace. "Real time"
// is the simulation's true time, s.now, which the code under test never sees. That code decides only by
// the three clocks of its own process (clock.go).
//
//	scenario, faults ──> process (start, follow, apply, step) ──> member.Output ──> producer ──> network ──> virtualLog
//	                         ^                                        |                                       |
//	                         └── fetch <── network <──────────────────┼───────────────────────────────────────┤
//	                                                                  v                                       v
//	                                                     claims, application (S3, S4)          reference world (S1 .. S7)
//
// The invariants have names such as S1 (safety) and L1 (liveness), and are listed in
// docs/contributing/protocol.md §9. They are checked in these places:
//   - reference.go applies each record to a reference world state as soon as it is appended, and
//     check.go compares that state before and after the record.
//   - ownership.go asks each member, after each of its steps, which partitions it may deliver. It also
//     checks the fencing token of every message that app.go delivers.
//   - liveness.go and settle.go check that the group settles in time once the faults have ended.
//
// The simulator and the explorer check single ownership (S3) by asking Member.MayDeliver. The library
// itself never calls that method. It has its own delivery gate, which is built on the same lease
// deadline, and which these two checkers do not run.
//
// In the comments of this package, a "partition" that is claimed or moved can also be a whole topic;
// lease.Key stands for both. An "agent" is a simulated Marshaler, and the "assignment" is a
// policy.Plan.
//
// # The checkers of the protocol
//
// Each checker runs production code against the invariants, using checks that share no code with it.
//
//   - "make explore" covers every reachable state of two or three members, with an adversary that
//     reorders, drops and duplicates records and controls time. It misses anything beyond two to four
//     records after a scripted start, or between time steps of a quarter TTL (a twentieth with clock
//     drift).
//   - "make sim" covers random schedules of 2 to 30 members and 1 to 400 partitions, with faults of
//     processes, clocks, the network and the coordination topic. It bounds recovery time and the number
//     of moves. Half of the schedules are mutations of those that reached new coverage. It misses the
//     schedules that it does not draw, and all I/O code.
//   - FuzzApply and TestWorldMatchesASimpleModelOnRandomRecords compare the world state with a second implementation.
//     They miss time and member behaviour.
//   - "make unusual" runs real workers against an embedded broker that returns seeded, unusual but
//     legal responses. It misses the responses that it does not model.
//   - The demo and the integration tests cover the whole runtime, checked by "marshal verify",
//     testutil.Judge and, independently, porcupine. They miss rare interleavings.
//
// "make mutants-list" tests the checkers. It disables each rule marked BREAK= in the specification and
// requires a checker to fail; try "make sim BREAK=margin".
//
// No test covers the separate snapshot producer or the 10 s limit on rereading the coordination topic.
package sim
