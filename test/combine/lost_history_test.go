package combine

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// outputsAfterLostHistory empties the group's shard of the coordination topic, runs a worker, and
// counts all committed outputs.
func (j *shortJob) outputsAfterLostHistory() int {
	j.trim()
	j.trim()
	j.run(2*time.Second, (*process).stop, "last")
	outputs, err := readCommitted(j.k, "out", 1)
	must(j.t, err)
	return len(outputs)
}

// A worker that gets a partition just before it stops commits a new fencing token to Kafka, but no
// checkpoint. The next worker must still use the earlier checkpoint, and repeat no output.
func TestCheckpointsSurviveHistoryLossAfterStaggeredStops(t *testing.T) {
	for _, apart := range rounds.First(1, []time.Duration{20 * ms, 5 * ms, 10 * ms, 50 * ms}) {
		t.Run(fmt.Sprint(apart), func(t *testing.T) {
			withShortJob(t, 3, func(t *testing.T, j *shortJob) {
				j.co.ExactlyOnce = true
				workers := []*process{j.start("a", j.handle), j.start("b", j.handle), j.start("c", j.handle)}
				time.Sleep(3 * time.Second)
				for p := range int32(3) {
					j.put(p, 11, distinctKey)
				}
				time.Sleep(time.Second)
				j.k.Faults().Add(testutil.Fault{Do: testutil.DelayRequests, Delay: 60 * ms, Keys: []kmsg.Key{kmsg.TxnOffsetCommit}})
				for _, p := range workers {
					p.cancel()
					time.Sleep(apart)
				}
				for _, p := range workers {
					p.stop()
				}
				assert.Equal(t, 30, j.outputsAfterLostHistory())
			})
		})
	}
}

func TestASeekAfterTheLastCheckpointSurvivesHistoryLoss(t *testing.T) {
	withShortJob(t, 1, func(t *testing.T, j *shortJob) {
		j.co.ExactlyOnce = true
		j.put(0, 11, distinctKey)
		p := j.start("a", j.handle)
		time.Sleep(time.Second)
		j.k.Faults().Add(testutil.Fault{Client: "a", Do: testutil.DelayRequests, Keys: []kmsg.Key{kmsg.TxnOffsetCommit}})
		p.c.Pause("t")
		must(t, p.c.Seek(bg, "t", 0, 0))
		time.Sleep(2 * time.Second)
		p.stop()
		assert.Equal(t, 20, j.outputsAfterLostHistory())
	})
}
