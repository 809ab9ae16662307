package main

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/consume/seeks"
)

func TestSeekWithoutGroupReadACLReportsPartialSuccess(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		m.Terminate()
		f.OnResponse(func(r kmsg.Response) {
			if commit, ok := r.(*kmsg.OffsetCommitResponse); ok {
				for _, topic := range commit.Topics {
					for i := range topic.Partitions {
						topic.Partitions[i].ErrorCode = 30 // GROUP_AUTHORIZATION_FAILED
					}
				}
			}
		})
		code, out, errs := f.command("seek", "-group", "orders", "-topic", "orders", "-earliest")
		assert.Equal(t, 1, code)
		assert.NotContains(t, out+errs, "not set")
		assert.Regexp(t, `^marshal seek: 6 of 6 offsets were set and the group resumes there, but 6 could not be copied .*Read.*\n$`, errs)
		_, out, _ = f.command("seek", "-group", "orders", "-topic", "orders:5", "-latest", "-o", "json")
		assert.Contains(t, out, `"from":0,`, "the first seek should have taken effect")
		assert.Contains(t, out, `"outcome":"not_copied"`)
	})
}

func TestSeekSummaryCountsEachOutcome(t *testing.T) {
	var partitions []moved
	for _, err := range []error{nil, errors.New("refused"), &seeks.UnconfirmedError{}, &seeks.UncommittedError{Cause: errors.New("denied")}} {
		partitions = append(partitions, moved{Outcome: outcomeOf(err), err: err})
	}
	require.NoError(t, seekError(partitions[:1]))
	assert.EqualError(t, seekError(partitions), "1 of 4 offsets were not set; "+
		"1 of 4 offsets were not confirmed, but may still be set; check with marshal state; "+
		"2 of 4 offsets were set and the group resumes there, but 1 could not be copied to Kafka's group offsets, which other tools show: denied")
}

func TestVerifyPrintsNoResultForUnknownGroup(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		f.member("w1")
		code, out, _ := f.command("verify", "-group", "oders")
		assert.Equal(t, 3, code)
		assert.Empty(t, out)
	})
}
