package main

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
	"github.com/kafka-marshal/marshal/testutil"
)

// Each measured call must also succeed, and must not suspend delivery.
func TestRequestsAndConnectionsDoNotGrowWithThePartitions(t *testing.T) {
	size := int(rounds.Count(3000, 300))
	type limits struct{ requests, dials, roundTrips int64 }
	for workload, calls := range map[string]map[string]limits{
		"offsets": {
			"GetPartitionOffsets, all at once": {250, 20, 30},
			"CommitOffsets, all at once":       {100, 8, 15},
			"Partitions, all at once":          {100, 8, 10},
		},
		"seeks": {
			"SeekTime and the restarts":       {250, 12, 30},
			"Seek, all at once":               {280, 30, 60},
			"marshal seek -topic t -earliest": {250, 25, 70},
			"marshal seek -topic t -latest":   {250, 25, 70},
		},
		"hooks": {
			"Seek in OnAssigned":              {280, 30, 60},
			"Peek and Progress in OnAssigned": {int64(2*size + 100), 80, int64(size/16 + 50)}, // each has its own fetch
		},
	} {
		for _, c := range costsOf(t, workload, size, distant) {
			if most, limited := calls[c.call]; limited {
				delete(calls, c.call)
				assert.LessOrEqual(t, c.requests, most.requests, "requests of %s", c.call)
				assert.LessOrEqual(t, c.dials, most.dials, "connections of %s", c.call)
				assert.LessOrEqual(t, c.roundTrips(), most.roundTrips, "round trips of %s", c.call)
			}
		}
		assert.Empty(t, calls, "these were not measured")
	}
}

// seek runs marshal seek over a distant link, and returns all of its output.
func (r *costRun) seek(flags string) (code int, out string) { return r.seekGroup(testenv.Group, flags) }

func (r *costRun) seekGroup(group, flags string) (code int, out string) {
	var stdout, stderr bytes.Buffer
	ctx := context.WithValue(r.t.Context(), networkKey{}, linkedNetwork{Link: r.link})
	line := fmt.Sprintf("seek -group %s -topic t -brokers %s %s", group, r.Addrs()[0], flags)
	return run(ctx, strings.Fields(line), &stdout, &stderr), stdout.String() + stderr.String()
}

func TestSeekThatRunsOutOfTimeSaysSoAndBlamesNoBroker(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r := newCostRun(t, 3, distant)
		m, _ := r.worker()
		m.Terminate()
		for timeout := 5*distant + time.Millisecond; ; timeout += distant { // until it has connected, the broker may well be to blame
			code, out := r.seek("-latest -timeout " + timeout.String())
			if code == 0 {
				break
			}
			require.Regexp(t, "timed out after|-timeout has expired", out)
			require.NotRegexp(t, `127\.0\.0\.1|advertised`, out)
		}
		for _, silent := range []kmsg.Key{kmsg.OffsetCommit, kmsg.Produce} {
			r.Faults().Add(testutil.Fault{Keys: []kmsg.Key{silent}, Do: testutil.DelayRequests})
			_, out := r.seek("-latest")
			assert.Contains(t, out, silent.Name()+" at 127.0.0.1", "a broker that is silent is named")
			assert.NotContains(t, out, "raise -timeout")
		}
	})
}

func TestSeekAdvisesALongerTimeoutIfAWriteIsOnlySlow(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r := stoppedGroup(t, func(r *costRun) {
			r.Faults().Add(testutil.Fault{Keys: []kmsg.Key{kmsg.Produce}, Do: testutil.DelayAnswers, Delay: 3 * time.Second})
		})
		_, out := r.seek("-latest -timeout 2800ms")
		assert.Regexp(t, "raise -timeout\n$", out)
	})
}

func TestSeekAdvisesALongerTimeoutWhateverTheGroupIsCalled(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r := newCostRun(t, 1, time.Millisecond)
		r.worker()
		r.Faults().Add(testutil.Fault{Keys: []kmsg.Key{kmsg.Produce}, Do: testutil.DelayRequests, Delay: 1500 * time.Millisecond})
		_, out := r.seekGroup("payment-timeouts", "-latest -timeout 1s -force")
		assert.Regexp(t, "(?s)joining group payment-timeouts: .*raise -timeout\n$", out)
	})
}

func TestSeekAdvisesNoLongerTimeoutWheneverFetchesStopBeingAnswered(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r := newCostRun(t, 1, distant)
		m, _ := r.worker()
		m.Terminate()
		for answered := distant / 2; ; answered += distant {
			silence := time.AfterFunc(answered, func() {
				r.Faults().Add(testutil.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Do: testutil.DelayRequests})
			})
			code, out := r.seek("-latest")
			silence.Stop()
			r.Faults().Clear()
			if code == 0 {
				break
			}
			assert.NotContains(t, out, "raise -timeout", "silent after %v", answered)
		}
	})
}

// stoppedGroup returns a run in which the group has read the three partitions of t. It calls change once a command
// has joined the group.
func stoppedGroup(t *testing.T, change func(*costRun)) *costRun {
	r := newCostRun(t, 3, time.Millisecond)
	m, _ := r.worker()
	m.Terminate()
	var changing sync.WaitGroup
	t.Cleanup(changing.Wait)
	r.Kfake().ControlKey(kmsg.Produce.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		r.Kfake().DropControl()
		changing.Go(func() { change(r) })
		return nil, nil, false
	})
	return r
}

func TestSeekSaysHowFarItHasComeWhenTimeRunsOut(t *testing.T) {
	for slow, want := range map[kmsg.Key]string{
		kmsg.ListOffsets: "3 of 3 offsets were not set", kmsg.Produce: "3 of 3 offsets were not confirmed", kmsg.OffsetCommit: "3 could not be copied",
	} {
		simulateSubtest(t, slow.Name(), func(t *testing.T) {
			r := stoppedGroup(t, func(r *costRun) {
				r.Faults().Add(testutil.Fault{Keys: []kmsg.Key{slow}, Do: testutil.DelayRequests, Delay: 1500 * time.Millisecond})
			})
			_, out := r.seek("-latest -timeout 1s")
			assert.Regexp(t, want+".*timed out after 1s; raise -timeout\n$", out)
		})
	}
}

func TestSeekNamesOnlyThePartitionThatWasNotCopied(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r := stoppedGroup(t, func(r *costRun) {
			r.OnResponse(func(response kmsg.Response) {
				if commit, ok := response.(*kmsg.OffsetCommitResponse); ok {
					commit.Topics[0].Partitions[0].ErrorCode = kerr.OffsetMetadataTooLarge.Code
				}
			})
		})
		_, out := r.seek("-latest")
		assert.Contains(t, out, "3 of 3 offsets were set and the group resumes there, but 1 could not be copied")
	})
}

func TestSeekSetsTheOtherPartitionsIfOneOffsetIsDeletedMeanwhile(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r := stoppedGroup(t, func(r *costRun) { assert.NoError(t, r.DeleteRecords("t", 1, 1)) })
		code, out := r.seek("-earliest")
		assert.Equal(t, 1, code)
		assert.Regexp(t, `\nt +0 +0 +0 *\nt +1 +0 +0 +marshal: seek t/1: valid offsets are 1 to 2, not 0.*\nt +2 +0 +0 *\n.*1 of 3 offsets were not set\n$`, out)
	})
}
