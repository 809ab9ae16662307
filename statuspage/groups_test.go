package statuspage

import (
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

const pollInterval = 2 * time.Second // that of the browser

// listedGroup is a rowView that can be decoded, which an embedded pointer to an unexported type prevents.
type listedGroup struct {
	summaryView
	Name, Failure string
	Time          int64
	Letters       *lettersView
}

func listed(t *testing.T, h http.Handler) []listedGroup {
	t.Helper()
	return getView[struct{ Groups []listedGroup }](t, h, listURL).Groups
}

// pollList polls as a browser does, for d or until the list has an error. It returns that error.
func pollList(h http.Handler, d time.Duration) (failure string) {
	for end := time.Now().Add(d); failure == "" && time.Now().Before(end); {
		time.Sleep(pollInterval)
		failure = get(h, listURL).Header().Get(errorHeader)
	}
	return failure
}

func TestGroupListSummarizesEachGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src, now := newFakeSource(2, 1, 2), time.Now().UnixMilli()
		src.state.Keys[0].Unfinished, src.state.Keys[0].LagTime = 43, time.Minute
		src.state.Keys[1].Unfinished, src.state.Keys[1].LagTime = -1, -1
		src.state.Problems = []marshal.Problem{{Severity: "error"}, {Severity: "warning"}, {Severity: "info"}}
		groups := listed(t, newHandler(src))
		require.Len(t, groups, 2)
		assert.Contains(t, groups[0].Failure, "a&b #<i>")
		assert.Zero(t, groups[0].Time)
		assert.Equal(t, listedGroup{
			Name: "billing", Time: now, Letters: &lettersView{Time: now},
			Members: 2, Partitions: 2, Owned: 2, Lag: 2052, Errors: 1, Warnings: 1, backlog: backlog{43, 60_000},
		}, groups[1])
		assert.Len(t, listed(t, newHandler(src, "billing")), 1)
	})
}

func TestGroupListTurnsStaleAsSoonAsAGroupsPageDoes(t *testing.T) {
	for _, hang := range []bool{false, true} {
		for _, groups := range []int{1, 7, maxSummaries} {
			synctest.Test(t, func(t *testing.T) {
				src := newManyGroups(groups)
				h := newHandler(src, src.names...)
				require.Empty(t, pollList(h, 3*pollInterval))

				src.edit(func() { src.hang, src.err = hang, errors.New("refused") })
				start := time.Now()
				assert.Regexp(t, map[bool]string{false: "refused", true: "still%20trying"}[hang], pollList(h, time.Minute))
				assert.LessOrEqual(t, time.Since(start), pollInterval+slowRead)
				time.Sleep(2 * readTimeout)
				assert.NotEmpty(t, pollList(h, pollInterval))
				for _, g := range listed(t, h) {
					assert.Equal(t, 1, g.Owned, "%s must keep its figures", g.Name)
				}

				src.edit(func() { src.hang, src.err = false, nil })
				time.Sleep(2 * readTimeout)
				assert.Empty(t, pollList(h, pollInterval))
			})
		}
	}
}

func TestUnreadableGroupsMarkOnlyTheirRows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src, failing, hanging := newManyGroups(0), newFakeSource(1, 1, 1), newFakeSource(1, 1, 1)
		src.add("failing", failing)
		src.add("hanging", hanging)
		src.add("well", newFakeSource(1, 1, 2))
		h := newHandler(src)
		require.Empty(t, pollList(h, pollInterval))
		before := time.Now().UnixMilli()

		failing.edit(func() { failing.err = errors.New("marshal: no leader") })
		hanging.edit(func() { hanging.hang = true })
		assert.Empty(t, pollList(h, 30*time.Second))
		groups := listed(t, h)
		for i, failure := range []string{"no leader", errSlow.Error(), ""} {
			assert.Equal(t, failure, groups[i].Failure)
			assert.Equal(t, failure != "", groups[i].Time == before, groups[i].Name)
			assert.Equal(t, 1, groups[i].Members, groups[i].Name)
		}
		time.Sleep(readTimeout) // for the read that hangs
	})
}

func TestGroupListDoesNotBlameKafkaForItsOnlyGroups(t *testing.T) {
	truncated := newFakeSource(0, 0, 0)
	truncated.state.Unreadable = "its history was truncated"
	groups := listed(t, newHandler(truncated, "billing", "missing"))
	assert.Equal(t, "its history was truncated", groups[0].Failure)
	assert.Contains(t, groups[1].Failure, "missing")
}

func TestGroupListLimitsItsReadsOfGroupsThatHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src := newManyGroups(100)
		src.add("well", newFakeSource(1, 1, 1))
		h := newHandler(src)
		require.Empty(t, pollList(h, pollInterval))
		src.edit(func() { src.hang = true })
		hanging := func() (n int) {
			for _, r := range *h.list.rows.Load() {
				if r.summary.busy() {
					n++
				}
			}
			return n
		}
		for end := time.Now().Add(5 * time.Minute); time.Now().Before(end); {
			pollList(h, pollInterval)
		}
		assert.LessOrEqual(t, hanging(), 5*parallelSummaries)
		assert.WithinDuration(t, time.Now(), time.UnixMilli(listed(t, h)[100].Time), 2*pollInterval)

		time.Sleep(summariesInterval + readTimeout)
		assert.Zero(t, hanging(), "the viewer has left")
	})
}

func TestEmptyGroupListChecksKafkaLessOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src := newManyGroups(0)
		h := newHandler(src)
		require.Empty(t, pollList(h, time.Minute))
		assert.EqualValues(t, time.Minute/summariesInterval+time.Minute/groupsInterval, src.listings)
		src.edit(func() { src.listErr = errors.New("refused") })
		assert.Contains(t, pollList(h, summariesInterval), "refused")
	})
}

func TestGroupListChecksKafkaWithItsSmallestGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src, large, small := newManyGroups(0), newFakeSource(1, 1, 100), newFakeSource(1, 1, 1)
		src.add("large", large)
		src.add("small", small)
		require.Empty(t, pollList(newHandler(src), time.Minute))
		time.Sleep(time.Hour)
		assert.EqualValues(t, time.Minute/summariesInterval, large.reads)
		assert.EqualValues(t, time.Minute/pollInterval, small.reads)
	})
}
