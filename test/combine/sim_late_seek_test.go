package combine

import (
	"context"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/testutil"
)

// eventLateSeek is a Seek by a tool that takes effect only after its topic has been re-created.
const eventLateSeek event = "late seek"

// seekLate seeks to the end of a partition, and re-creates the topic while the Seek record is in
// flight. The offset must not apply to the new topic.
func (s *simulation) seekLate(t target) {
	var busy bool
	if s.locked(func() { busy = s.inProgress[string(eventLateSeek)] }); busy {
		return
	}
	tool, err := joinGroup(&link{k: s.broker.Cluster}, "tool", "tool", workerLog{s.history, "tool"})
	must(s.t, err)
	s.locked(func() { s.happened[eventRecreate]++ })
	if !oneIn(t.rng, 4) { // re-create the topic an extra time; the workers are unlikely to notice the short-lived topic in between
		s.recreate(t.place.Topic)
		s.produce(t.place, s.Burst)
	}
	s.locked(func() {
		end := int64(len(s.logs[t.place]))
		delay := max(t.lasts, time.Second)
		s.inject(testutil.Fault{Client: "tool", Do: testutil.DelayRequests, Delay: delay, Keys: testutil.Writes}, delay)
		s.command(string(eventLateSeek), func(ctx context.Context) error {
			defer tool.Terminate()
			return tool.Seek(ctx, t.place.Topic, t.place.Partition, end)
		})
	})
	time.Sleep(3*s.Latency + 5*ms) // by now the Seek has read the topic's ID and offsets
	s.recreate(t.place.Topic)
}

// checkProgressIsRecorded checks that the coordination topic accepts the offsets of workers that have caught up.
func (s *simulation) checkProgressIsRecorded() {
	for _, w := range s.liveWorkers() {
		ctx, cancel := context.WithTimeout(bg, 20*time.Second)
		err := w.c.Flush(ctx)
		if err != nil && ctx.Err() != nil {
			s.locked(func() { s.violate("progress is recorded", fmt.Sprintf("%v: %v", w, err)) })
		}
		cancel()
	}
}
