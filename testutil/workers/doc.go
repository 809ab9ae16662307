// Package workers runs Marshal workers and produces messages for them. The demo and the
// multi-process tests disrupt these workers, and then check their delivery logs with
// [testutil.Judge].
//
// A [Worker] holds the configuration. [Open] runs a worker in the calling process. [Start] runs it
// in a child process, which the caller can kill, freeze or disconnect. The child is another run of
// the current program, so that program must call [Serve] first:
//
//	func TestMain(m *testing.M) {
//		workers.Serve() // does not return in a worker process
//		os.Exit(m.Run())
//	}
//
// [StartLoad] produces messages at a steady rate.
package workers
