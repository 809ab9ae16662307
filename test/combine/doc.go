// Package combine tests the whole library, with its features in combination, through the public API.
//
// The tests run on the embedded broker's in-memory network and on the fake clock of testing/synctest,
// so a minute of waiting costs a fraction of a second. Each directed test runs one fixed scenario.
// TestSimulation runs workers with random options, handler results and faults; see
// docs/contributing/development.md.
package combine
