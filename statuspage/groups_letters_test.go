package statuspage

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
)

// listedDeadLetters returns each group's dead-letter count, as the list of groups shows it.
func listedDeadLetters(t *testing.T, h *handler) (counts []*lettersView) {
	for _, g := range listed(t, h) {
		counts = append(counts, g.Letters)
	}
	return counts
}

func TestGroupListCountsDeadLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src := newManyGroups(3)
		src.letters["g1"], src.letters["g2"] = fakeDeadLetters{waiting: 500}, fakeDeadLetters{err: errors.New("not authorized")}
		h := newHandler(src)
		counts := listedDeadLetters(t, h)
		require.NotContains(t, counts, (*lettersView)(nil))
		assert.False(t, counts[0].HasTopic)
		assert.Equal(t, 500, counts[1].Count)
		assert.False(t, counts[1].AtLeast)
		assert.True(t, counts[2].AtLeast, "a failed count must not be shown as exactly zero")
		assert.Equal(t, "not authorized", counts[2].Failure)

		src.edit(func() { src.letters["g1"] = fakeDeadLetters{waiting: 120} })
		time.Sleep(summariesInterval)
		assert.Equal(t, 120, listedDeadLetters(t, h)[1].Count)
		assert.Equal(t, map[string]int{"g0": 1, "g1": 2, "g2": 1}, src.counts)
	})
}

func TestGroupListSpreadsSlowDeadLetterCountingOverSeveralRefreshes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const updates = 6 // so many refreshes that the first groups are due for a recount before the last groups are counted
		src := newManyGroups(updates * parallelSummaries)
		for _, name := range src.names {
			src.letters[name] = fakeDeadLetters{waiting: 1, err: context.DeadlineExceeded}
		}
		h := newHandler(src)
		for update := 1; update <= updates; update++ {
			get(h, listURL)
			time.Sleep(deadletters.TallyLimit + sampleInterval)
			for i, c := range listedDeadLetters(t, h) {
				assert.Equal(t, i < update*parallelSummaries, c != nil, "group %d in update %d", i, update)
			}
			time.Sleep(summariesInterval)
		}
	})
}
