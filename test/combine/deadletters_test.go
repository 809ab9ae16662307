package combine

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/testutil"
)

func TestDeadLettersStayListedIfTheirTopicIsRecreatedWithoutTopicIDs(t *testing.T) {
	withDeadLetters(t, func(t *testing.T, s *deadLetterFixture) {
		s.replaySuccessfully(s.fail(3)...)
		s.recreate(1)
		s.fail(4)
		s.replaySuccessfully(6)
		s.requireWaiting(3, 4, 5)
		s.discard(4)
		s.replaySuccessfully(3)
		s.requireWaiting(5)
	}, testutil.WithKafkaVersion("2.7"))
}

func TestUnfinishedReplayHidesNoDeadLetterOfARecreatedDeadLetterTopic(t *testing.T) {
	withDeadLetters(t, func(t *testing.T, s *deadLetterFixture) {
		s.hold(s.fail(2)...)
		s.recreate(1)
		s.fail(3)
		_, replaying := s.waiting()
		assert.Empty(t, replaying)
		s.replaySuccessfully(4)
		s.release()
		s.requireWaiting(2, 3)
	}, testutil.WithKafkaVersion("2.7"))
}

func TestReplayedOrDiscardedDeadLettersStayFinishedOnceBrokersAddTopicIDs(t *testing.T) {
	withDeadLetters(t, func(t *testing.T, s *deadLetterFixture) {
		s.fail(6)
		s.replaySuccessfully(0, 1)
		s.discard(2, 3)
		s.upgrade()
		s.requireWaiting(4, 5)
		s.replaySuccessfully(5)
		s.requireWaiting(4)
		s.hidesIDs.Store(true) // a broker that has yet to be upgraded responds
		s.requireWaiting(4)
	})
}

func TestDeadLettersStayListedIfTheirTopicIsRecreatedBeforeABrokerUpgrade(t *testing.T) {
	withDeadLetters(t, func(t *testing.T, s *deadLetterFixture) {
		s.fail(4)
		s.replaySuccessfully(0, 1)
		s.discard(2, 3)
		s.recreate(1)
		s.fail(2)
		s.upgrade()
		s.fail(3)
		s.requireWaiting(4, 5, 6, 7, 8)
		s.replaySuccessfully(8)
		s.requireWaiting(4, 5, 6, 7)
	})
}

func TestAReplayContinuesWithoutRepeatsOnceBrokersAddTopicIDs(t *testing.T) {
	withDeadLetters(t, func(t *testing.T, s *deadLetterFixture) {
		s.hold(s.fail(2)...)
		s.upgrade()
		assert.Equal(t, 2, s.discard(0, 1).Replaying)
		s.continueHeld(0, 1)
		s.requireWaiting()
		assert.Equal(t, map[int64]int{0: 1, 1: 1}, s.replayCalls())
	})
}

func TestReplayResultCountsDeadLettersThatAnotherOperatorFinished(t *testing.T) {
	for name, replay := range map[string]func(*deadLetterFixture, func(), ...int64) replayCounts{
		"while it reads the source": func(s *deadLetterFixture, interfere func(), offsets ...int64) replayCounts {
			return s.replayInterrupted(2, interfere, offsets...)
		},
		"while it joins": (*deadLetterFixture).replayJoiningLate,
	} {
		t.Run(name, func(t *testing.T) {
			withDeadLetters(t, func(t *testing.T, s *deadLetterFixture) {
				s.upgrade()
				got := replay(s, func() {
					s.discard(0, 1, 2)
					s.failAgain(3)
					s.replaySuccessfully(4)
				}, s.fail(6)...)
				assert.Equal(t, replayCounts{handled: 2, failedAgain: 1, skipped: 3}, got)
				assert.Equal(t, map[int64]int{3: 1, 4: 1, 5: 1}, s.replayCalls())
				s.requireWaiting(3)
			})
		})
	}
}
