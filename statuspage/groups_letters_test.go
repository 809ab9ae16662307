package statuspage

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
)

// manyGroups is a source with healthy groups named g0, g1 and so on. A group that is not in letters has
// no dead-letter topic.
type manyGroups struct {
	*fakeSource
	names   []string
	letters map[string]fakeDeadLetters
	counts  map[string]int // the number of DeadLetters calls for each group
}

type fakeDeadLetters struct {
	waiting int
	err     error // returned after the dead letters; context.DeadlineExceeded makes the call hang
}

func newManyGroups(n int) *manyGroups {
	m := &manyGroups{fakeSource: newFakeSource(1, 1, 1), letters: map[string]fakeDeadLetters{}, counts: map[string]int{}}
	for i := range n {
		m.names = append(m.names, fmt.Sprint("g", i))
	}
	return m
}

func (m *manyGroups) Groups(context.Context) (marshal.GroupList, error) {
	return marshal.GroupList{Names: m.names}, nil
}

func (m *manyGroups) State(ctx context.Context, _ string) (marshal.GroupState, error) {
	return m.fakeSource.State(ctx, "billing")
}

func (m *manyGroups) DeadLetters(ctx context.Context, group string, filter marshal.DeadLetterFilter) iter.Seq2[*marshal.DeadLetter, error] {
	one := &fakeSource{lettersErr: deadletters.ErrNoTopic}
	m.edit(func() {
		m.counts[group]++
		if c, ok := m.letters[group]; ok {
			one.lettersErr = c.err
			for offset := range int64(c.waiting) {
				one.letters = append(one.letters, newDeadLetter(offset, time.Now()))
			}
		}
	})
	return one.DeadLetters(ctx, group, filter)
}

// listedDeadLetters returns each group's dead-letter count, as the list of groups shows it.
func listedDeadLetters(t *testing.T, h *handler) (counts []*lettersView) {
	for _, g := range getView[summariesView](t, h, "/?data=summaries").Groups {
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
			start := time.Now()
			for i, c := range listedDeadLetters(t, h) {
				assert.Equal(t, i < update*parallelSummaries, c != nil, "group %d in update %d", i, update)
			}
			assert.Equal(t, deadletters.TallyLimit, time.Since(start))
			time.Sleep(summariesInterval)
		}
	})
}
