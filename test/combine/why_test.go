package combine

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

// why returns one line for each problem of the group: "severity code: text | advice | command".
func (s *fixture) why() string { return describeProblems(s.problems()) }

func describeProblems(problems []marshal.Problem) string {
	var text strings.Builder
	for _, p := range problems {
		fmt.Fprintf(&text, "%s %s: %s | %s | %s\n", p.Severity, p.Code, p.Text, p.Advice, p.Command)
	}
	return text.String()
}

// exactly returns a pattern for the result of why that has one line for each of the given patterns.
func exactly(lines ...string) string { return `\A` + strings.Join(lines, `.*\n`) + `.*\n\z` }

// startEach starts a process that calls h for each message.
func (s *fixture) startEach(id string, h func(context.Context, *marshal.Message) error) *process {
	return s.start(id, func(ctx context.Context, _ *process, batch []*marshal.Message) error {
		for _, m := range batch {
			if err := h(ctx, m); err != nil {
				return err
			}
		}
		return nil
	})
}

// flow appends five messages with new keys to each partition every second, for the given time.
func (s *fixture) flow(partitions int32, d time.Duration) {
	for range d / time.Second {
		for p := range partitions {
			s.put(p, 5, func(i int) string { return fmt.Sprint(time.Since(s.began), i) })
		}
		time.Sleep(time.Second)
	}
}

func TestWhyReportsAPartialOutageAsOneProblem(t *testing.T) {
	fail := func(context.Context) error { return errShardDown }
	readme := marshal.RunOptions{Concurrency: 256, Timeout: 10 * time.Second, MaxOutage: time.Hour, DeadLetterTopic: "dlq"}
	for name, c := range map[string]struct {
		options marshal.RunOptions
		shard   func(context.Context) error
		code    string
	}{
		"failures":                         {marshal.RunOptions{}, fail, "retrying"},
		"failures under MaxOutage":         {readme, fail, "retrying"},
		"failures without DeadLetterTopic": {marshal.RunOptions{MaxAttempts: 2}, fail, "blocked"},
		"timeouts":                         {readme, hang, "(stalled|retrying)"},
		"hangs that use up Concurrency":    {marshal.RunOptions{Concurrency: 8}, hang, "stalled"},
		"RetryAfter":                       {readme, func(context.Context) error { return marshal.RetryAfter(errShardDown, 5*time.Second) }, "postponed"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, 4, func(t *testing.T, s *fixture) {
				s.ro = c.options
				s.startEach("a", func(ctx context.Context, m *marshal.Message) error {
					if m.Offset%5 == int64(m.Partition) {
						return c.shard(ctx)
					}
					return nil
				})
				for range 3 {
					s.flow(4, 8*time.Second)
					assert.Regexp(t, exactly(`\w+ `+c.code+`: a dependency may be partly down.* others have succeeded.*\| marshal peek `), s.why())
				}
				d, err := s.admin().Why(bg, "g", "t", 1)
				require.NoError(t, err)
				assert.Regexp(t, `offset 1\b.*\| marshal peek -topic t -partition 1 -offset 1\n`, describeProblems(d.Problems))
				assert.NotContains(t, describeProblems(d.Problems), "skip")
			})
		})
	}
}

func TestWhyDistinguishesATotalOutageFromItsRecovery(t *testing.T) {
	withFixture(t, 4, func(t *testing.T, s *fixture) {
		s.ro = marshal.RunOptions{RetryBackoffMin: 5 * time.Minute, RetryBackoffMax: 5 * time.Minute}
		var down atomic.Bool
		s.startEach("a", func(context.Context, *marshal.Message) error {
			if down.Load() {
				return errShardDown
			}
			return nil
		})
		s.flow(4, 3*time.Second)
		down.Store(true)
		s.flow(4, 8*time.Second)
		assert.Regexp(t, exactly(`error dependency_down: a dependency is probably down: nearly every call has failed`), s.why())
		down.Store(false)
		s.flow(4, 8*time.Second)
		assert.Regexp(t, exactly(`warning dependency_down: a dependency was probably down, and some calls succeed again: 160 messages`), s.why())
	})
}

func TestWhyAdvisesATimeoutOnlyIfThereIsNone(t *testing.T) {
	for timeout, want := range map[time.Duration]string{
		0:           "Set RunOptions.Timeout",
		time.Hour:   "reaches its Timeout is cancelled",
		time.Second: "ignores its context",
	} {
		withRunAndRunBatch(t, 1, func(t *testing.T, s *fixture) {
			s.ro.Timeout, s.co.StallTimeout = timeout, 5*time.Second
			s.put(0, 2, distinctKey)
			release := make(chan struct{})
			defer close(release)
			s.startEach("a", func(context.Context, *marshal.Message) error { <-release; return nil })
			time.Sleep(15 * time.Second)
			why := s.why()
			assert.Contains(t, why, want)
			assert.Equal(t, timeout == 0, strings.Contains(strings.ToLower(why), "set runoptions.timeout"), why)
		})
	}
}

func TestWhyNamesTheCauseOfDeadLetters(t *testing.T) {
	for want, result := range map[string]error{"remove MaxAttempts and return Permanent": errShardDown, "has returned Permanent": marshal.Permanent(errShardDown)} {
		withFixture(t, 1, func(t *testing.T, s *fixture) {
			s.ro = marshal.RunOptions{MaxAttempts: 1, MaxOutage: time.Hour, DeadLetterTopic: "dlq"}
			s.startEach("a", func(_ context.Context, m *marshal.Message) error {
				if m.Offset%5 == 0 {
					return result
				}
				return nil
			})
			s.flow(1, 20*time.Second)
			why := s.why()
			assert.Regexp(t, exactly(`warning dead_lettering: (1[89]|2[012])% .*`+want), why)
			assert.NotContains(t, why, "MaxOutage")
			assert.Equal(t, result == errShardDown, strings.Contains(why, "MaxAttempts"), why)
		})
	}
}

// badOffsetPatterns has several ways to choose 5 bad messages among a partition's 250 offsets.
var badOffsetPatterns = map[string]func(offset int64) bool{
	"first":  func(o int64) bool { return o < 5 },
	"spread": func(o int64) bool { return o%50 == 49 },
	"last":   func(o int64) bool { return o >= 245 },
}

// handleBacklog handles 1,000 messages in four partitions, and returns result for the bad ones.
func (s *fixture) handleBacklog(bad func(int64) bool, result error) {
	for p := range int32(4) {
		s.put(p, 250, distinctKey)
	}
	s.startEach("a", func(_ context.Context, m *marshal.Message) error {
		if time.Sleep(5 * ms); bad(m.Offset) {
			return result
		}
		return nil
	})
	time.Sleep(20 * time.Second)
}

func TestWhyCountsAFewFailingMessagesWithoutClaimingATotalOutage(t *testing.T) {
	for name, bad := range badOffsetPatterns {
		for _, maxOutage := range []time.Duration{0, time.Hour} {
			t.Run(fmt.Sprint(name, " ", maxOutage), func(t *testing.T) {
				withFixture(t, 4, func(t *testing.T, s *fixture) {
					s.ro.MaxOutage = maxOutage
					s.handleBacklog(bad, errShardDown)
					why := s.why()
					assert.Regexp(t, exactly(`error \w+: .* 20 messages .*others (have )?succeeded`), why)
					assert.Regexp(t, "messages are bad", why)
					assert.Regexp(t, "a dependency (is|may be partly) down", why)
					assert.NotRegexp(t, "nearly every|skip", why)
				})
			})
		}
	}
}

func TestWhyDoesNotMistakeSimultaneousTimeoutsForATotalOutage(t *testing.T) {
	withFixture(t, 1, func(t *testing.T, s *fixture) {
		s.ro = marshal.RunOptions{Concurrency: 256, Timeout: 10 * time.Second, MaxOutage: time.Hour}
		s.put(0, 500, distinctKey)
		s.startEach("a", func(ctx context.Context, m *marshal.Message) error {
			if m.Offset%5 == 0 {
				return hang(ctx)
			}
			time.Sleep(5 * ms)
			return nil
		})
		time.Sleep(30 * time.Second)
		assert.Regexp(t, exactly(`error retrying: a dependency may be partly down.* 100 messages fail.*others have succeeded`), s.why())
	})
}

func TestWhyReportsTheTruePercentageOfDeadLettersInABacklog(t *testing.T) {
	withFixture(t, 4, func(t *testing.T, s *fixture) {
		s.ro.DeadLetterTopic = "dlq"
		s.handleBacklog(func(offset int64) bool {
			bad := badOffsetPatterns["last"](offset)
			if bad {
				// One partition may be far ahead. The successes of the others must not come between the dead
				// letters, because the rate starts anew after 20 successes for each.
				time.Sleep(time.Second)
			}
			return bad
		}, marshal.Permanent(errShardDown))
		why := s.why()
		assert.Regexp(t, exactly(`warning dead_lettering: 2% of the recent messages have become dead letters, 20 per minute`), why)
		assert.NotContains(t, why, "pause")
	})
}

func TestWhyReportsAStuckMessageAlongsideAnotherProblemOfItsPartition(t *testing.T) {
	for otherCode, other := range map[string]error{
		"dead_lettering": marshal.Permanent(errors.New("invalid")),
		"postponed":      marshal.RetryAfter(errors.New("quota"), time.Hour),
		"delayed":        marshal.Postpone(time.Hour),
	} {
		for code, stuck := range map[string]func(context.Context) error{"retrying": func(context.Context) error { return errShardDown }, "stalled": hang} {
			t.Run(otherCode+" and "+code, func(t *testing.T) {
				withFixture(t, 1, func(t *testing.T, s *fixture) {
					s.ro.DeadLetterTopic, s.co.StallTimeout = "dlq", 5*time.Second
					s.put(0, 40, distinctKey)
					p := s.startEach("a", func(ctx context.Context, m *marshal.Message) error {
						switch {
						case m.Offset < 20:
							return other
						case m.Offset == 20:
							return stuck(ctx)
						}
						return nil
					})
					time.Sleep(20 * time.Second)
					why := s.why()
					command, flags := "skip", ""
					if s.ro.DeadLetterTopic != "" {
						flags = " -dead-letter"
					}
					if otherCode == "postponed" { // those fail too, so a shard may be down
						command, flags = "peek", ""
					}
					assert.Regexp(t, `error `+code+`: offset 20 .*marshal `+command+` .* -offset 20`+flags+`\n`, why)
					assert.Contains(t, why, " "+otherCode+": ")
					assert.Equal(t, 2, strings.Count(why, "\n"), why)
					assert.Len(t, p.m.State().Keys[0].Conditions, 1)
					if code == "retrying" {
						assert.ErrorContains(t, p.c.Healthy(), errShardDown.Error())
					}
				})
			})
		}
	}
}

func TestWhyShowsABacklogBesidePostponedMessagesAndDeadLetters(t *testing.T) {
	for otherCode, other := range map[string]error{"delayed": marshal.Postpone(time.Hour), "dead_lettering": marshal.Permanent(errShardDown)} {
		for code, options := range map[string]marshal.RunOptions{"behind": {Concurrency: 1}, "rate_limited": {RateLimit: 10}, "hot_key": {}} {
			t.Run(otherCode+" and "+code, func(t *testing.T) {
				withFixture(t, 1, func(t *testing.T, s *fixture) {
					s.ro, s.ro.DeadLetterTopic = options, "dlq"
					s.put(0, 600, func(i int) string {
						if code == "hot_key" {
							return "hot"
						}
						return distinctKey(i)
					})
					s.startEach("a", func(_ context.Context, m *marshal.Message) error {
						if string(m.Key) != "hot" && (code == "hot_key" || m.Offset%5 == 0) {
							return other
						}
						time.Sleep(100 * ms)
						return nil
					})
					s.flow(1, 25*time.Second)
					why := s.why()
					assert.Contains(t, why, " "+code+": ")
					assert.Contains(t, why, " "+otherCode+": ")
				})
			})
		}
	}
}

func TestWhySaysThatANewWorkerWaitsForTheLeaseOfAKilledOne(t *testing.T) {
	for _, partitions := range []int32{1, 4} {
		withFixture(t, partitions, func(t *testing.T, s *fixture) {
			succeed := func(context.Context, *marshal.Message) error { return nil }
			a := s.startEach("a", succeed)
			time.Sleep(5 * time.Second)
			ttl := a.m.State().Instances[0].TTL
			a.kill()
			s.startEach("b", succeed)
			time.Sleep(ttl / 10)
			why := s.why()
			assert.Regexp(t, exactly(`info idle_member: b owns nothing.*If a has stopped and stays silent, its lease expires in`), why)
			assert.NotContains(t, why, "Add partitions")
			time.Sleep(ttl / 2)
			why = s.why()
			assert.Contains(t, why, "warning awaiting_lease: b owns nothing yet: it waits for the lease of a, which has been silent for")
			assert.NotContains(t, why, "Add partitions")
			time.Sleep(ttl)
			assert.Empty(t, s.why())
		})
	}
}

func TestWhyDoesNotLetOneRejectedMessageHideAPartialOutage(t *testing.T) {
	withFixture(t, 1, func(t *testing.T, s *fixture) {
		s.startEach("a", func(_ context.Context, m *marshal.Message) error {
			switch {
			case m.Offset == 0:
				return marshal.Permanent(errors.New("invalid"))
			case m.Offset%5 == 4:
				return errShardDown
			}
			return nil
		})
		s.flow(1, 15*time.Second)
		assert.Regexp(t, exactly(`error blocked: a dependency may be partly down, or some messages are bad: 1\d messages fail`), s.why())
	})
}

func TestWhySaysThatCallsSucceedAgainAfterUnavailable(t *testing.T) {
	withFixture(t, 1, func(t *testing.T, s *fixture) {
		s.ro = marshal.RunOptions{RetryBackoffMin: 5 * time.Minute, RetryBackoffMax: 5 * time.Minute}
		var down atomic.Bool
		down.Store(true)
		s.startEach("a", func(context.Context, *marshal.Message) error {
			if down.Load() {
				return marshal.Unavailable(errShardDown, time.Second)
			}
			return nil
		})
		s.flow(1, 8*time.Second)
		assert.Regexp(t, exactly(`error dependency_down: a dependency is probably down: the handler has returned Unavailable`), s.why())
		down.Store(false)
		s.flow(1, 8*time.Second)
		assert.Regexp(t, exactly(`warning dependency_down: a dependency was probably down, and some calls succeed again`), s.why())
	})
}
