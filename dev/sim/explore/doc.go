// Package explore checks every reachable state of a small group, breadth first, against the invariants
// in docs/contributing/protocol.md §9. It runs the production packages lease, history and member under
// an adversary. At each step, the adversary chooses which record is appended, duplicated or lost, which
// process reads or runs, and when time advances. A process that it never runs again has in effect
// crashed.
//
// Single ownership (S3) is checked by asking Member.MayDeliver. The library itself never calls that
// method. It has its own delivery gate, which is built on the same lease deadline, and which the
// explorer does not run.
//
// A Config lists the processes and bounds the search. It limits not the depth, but how many records the
// adversary may append, and each process may write, after the set-up. The search continues until it
// finds no new state. Two techniques make that cheap:
//   - The parts of a state are interned, so a state is only a few numbers. The contents of the
//     coordination topic are a node, which is a parent node plus one record. A process between two
//     steps is a procState, which is its node plus the canonical form of its member, with times
//     relative to its own clock.
//   - A process's next step is a pure function of its procState, the time since it last ran, and the
//     action. Each step is therefore computed only once.
//
// The search simplifies time. Clocks advance in steps of Config.Quantum, each at its own rate.
// Heartbeats have no jitter, and the smoothed round trip is rounded to a quantum. All times further
// back than the Config's horizon count as equal.
//
// A violation comes with a script that leads to it, which Replay can run again. script.go describes the format.
package explore
