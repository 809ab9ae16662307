package combine

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// finishWithoutKafkaCommits starts worker a, which finishes ten messages of each of two partitions. Its
// OffsetCommit requests never reach Kafka, so only the coordination topic has its offsets.
func (s *fixture) finishWithoutKafkaCommits(options marshal.ConsumerOptions) *reader {
	s.k.Faults().Add(testutil.Fault{Client: "a", Keys: []kmsg.Key{kmsg.OffsetCommit}, Do: testutil.Cut})
	s.put(0, 10, distinctKey)
	s.put(1, 10, distinctKey)
	a := s.join("a", options)
	for range 20 {
		m, err := a.c.FetchMessage(bg)
		must(s.t, err)
		must(s.t, m.Commit())
	}
	return a
}

// joinUnableToStart starts a worker that gets partitions, but cannot load their checkpoints.
func (s *fixture) joinUnableToStart(id string, options marshal.ConsumerOptions) *reader {
	s.k.OnResponse(func(r kmsg.Response) {
		if r, ok := r.(*kmsg.OffsetFetchResponse); ok && r.Groups[0].Group == "g.marshal-txn" {
			r.Groups[0].ErrorCode = kerr.GroupAuthorizationFailed.Code
		}
	})
	options.ExactlyOnce = true
	b := s.join(id, options)
	require.True(s.t, within(time.Minute, func() bool { return s.logged(`holds t [1]" client=` + id) }))
	return b
}

func TestNewOwnerCommitsTheInheritedOffsetEvenIfItNeverStartsReading(t *testing.T) {
	for name, then := range map[string]func(b *reader){
		"it stops":          func(b *reader) { b.m.Terminate() },
		"its consumer ends": func(b *reader) { b.c.Terminate(true) },
		"it restarts":       func(b *reader) { b.c.Terminate(false) },
		"it keeps trying":   func(*reader) { time.Sleep(2 * time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, 2, func(t *testing.T, s *fixture) {
				s.finishWithoutKafkaCommits(s.co)
				then(s.joinUnableToStart("b", s.co))
				assert.EqualValues(t, 10, s.committed(1))
			})
		})
	}
}

func TestOwnerCommitsTheOffsetOfASeekEvenIfItNeverStartsReading(t *testing.T) {
	withFixture(t, 2, func(t *testing.T, s *fixture) {
		s.finishWithoutKafkaCommits(s.co)
		b := s.joinUnableToStart("b", s.co)
		time.Sleep(2 * time.Second)
		must(t, b.c.Seek(bg, "t", 1, 4))
		b.m.Terminate()
		assert.EqualValues(t, 4, s.committed(1))
	})
}

// The new owner's shutdown has begun when the old owner writes its Release, but the group does not know that yet.
func TestANewOwnerThatIsShuttingDownCommitsTheInheritedOffset(t *testing.T) {
	for name, whole := range map[string]bool{"partition": false, "whole topic": true} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, 2, func(t *testing.T, s *fixture) {
				s.co.ClaimEntireTopic = whole
				successor, stopped := make(chan *reader, 1), make(chan struct{})
				options := s.co
				options.Hooks = &marshal.ClaimHooks{OnRevoked: func(context.Context, *marshal.Claim) error {
					select {
					case b := <-successor:
						s.k.Faults().Add(testutil.Fault{Client: "b", Keys: testutil.Writes, Do: testutil.DelayRequests, Delay: 200 * ms})
						go func() {
							b.m.Terminate()
							close(stopped)
						}()
						time.Sleep(10 * ms)
					default:
					}
					return nil
				}}
				a := s.finishWithoutKafkaCommits(options)
				successor <- s.join("b", s.co)
				if whole {
					time.Sleep(time.Second)
					go a.m.Terminate()
				}
				<-stopped
				assert.EqualValues(t, 10, s.committed(1))
			})
		})
	}
}
