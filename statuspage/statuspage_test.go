package statuspage

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

const (
	stateURL   = "/?data=state&group=billing"
	listURL    = "/?data=summaries"
	historyURL = "/?data=history&group=billing"
)

func get(h http.Handler, target string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, target, nil))
	return w
}

func getView[View any](t *testing.T, h http.Handler, target string) (view View) {
	t.Helper()
	w := get(h, target)
	require.NoError(t, json.Unmarshal(w.Body.Bytes(), &view), w.Header())
	return view
}

func TestStatusPageServesOnlyReadRequestsForAllowedGroups(t *testing.T) {
	src := newFakeSource(1, 1, 1)
	h := newHandler(src, "billing")
	for _, method := range []string{"POST", "PUT", "DELETE", "OPTIONS"} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest(method, stateURL, nil))
		assert.Equal(t, http.StatusMethodNotAllowed, w.Code, method)
	}
	for _, query := range []string{"data=state&group=other", "data=history&group=other", "data=state", "data=x", "asset=", "asset=../index.html"} {
		assert.Equal(t, http.StatusNotFound, get(h, "/?"+query).Code, query)
	}
	assert.Zero(t, src.reads)
	assert.Equal(t, []string{"billing"}, getView[groupsView](t, h, "/?data=groups").Names)

	policy := get(h, "/").Header().Get("Content-Security-Policy")
	assert.Contains(t, policy, "default-src 'none'")
	assert.NotContains(t, policy, "unsafe")
	assert.NotEqual(t, policy, get(h, "/").Header().Get("Content-Security-Policy"), "the nonce must change")
}

// The page also reads no state while it has no viewers. In these tests, synctest fails the test if a goroutine leaks.
func TestStatusPageViewersShareOneReadOfTheState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src := newFakeSource(1, 1, 1)
		h := newHandler(src)
		var wg sync.WaitGroup
		for i := range 100 {
			wg.Go(func() {
				time.Sleep(time.Duration(i%2) * time.Second)
				assert.Equal(t, http.StatusOK, get(h, stateURL).Code)
			})
		}
		wg.Wait()
		time.Sleep(time.Hour)
		assert.Equal(t, 1, src.reads)
	})
}

func TestStatusPageMarksItsLastStateStaleWhileKafkaIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src := newFakeSource(1, 1, 1)
		h := newHandler(src)
		good := get(h, stateURL).Body.String()

		src.hang = true
		time.Sleep(2 * time.Second)
		w := get(h, stateURL)
		assert.Equal(t, good, w.Body.String())
		assert.Equal(t, "8000", w.Header().Get(ageHeader))
		assert.Contains(t, w.Header().Get(errorHeader), "still%20trying")

		src.edit(func() { src.hang, src.err = false, errors.New("refused") })
		time.Sleep(readTimeout)
		w = get(h, stateURL)
		assert.Equal(t, good, w.Body.String())
		assert.Contains(t, w.Header().Get(errorHeader), "refused")
		assert.Equal(t, http.StatusServiceUnavailable, get(newHandler(src), stateURL).Code)

		src.err = nil
		time.Sleep(sampleInterval)
		assert.Empty(t, get(h, stateURL).Header().Get(errorHeader))
	})
}

func TestUnknownGroupsDoNotEvictARealOneFromTheCache(t *testing.T) {
	h := newHandler(newFakeSource(1, 1, 1))
	get(h, stateURL)
	for i := range 3 * maxWatched {
		assert.Equal(t, http.StatusNotFound, get(h, fmt.Sprint(stateURL, i)).Code)
	}
	assert.Equal(t, maxWatched, len(h.watched))
	assert.Equal(t, "billing", h.watched[0].name)
}

// The test also checks that the history of samples is bounded.
func TestMessageRatesIgnoreOffsetRewindsAndGapsBetweenSamples(t *testing.T) {
	var trend trend
	sample := func(second, next, end int64) figures {
		p := []partitionView{{offsets: offsets{next, end}, figures: unknownFigures}}
		trend.record(time.Unix(second, 0), p)
		return p[0].figures
	}
	assert.Equal(t, unknownFigures, sample(0, 100, 100))
	assert.Equal(t, figures{unknown, 20, 5}, sample(2, 110, 140))
	assert.Equal(t, figures{unknown, 20, unknown}, sample(4, 0, 180))
	assert.Equal(t, unknownFigures, sample(100, 900, 900))
	for i := range int64(1000) {
		sample(102+2*i, 900, 900)
	}
	assert.Equal(t, 451, len(trend.series))
	assert.Equal(t, 6, len(trend.recent))
}

func TestStatusPageShowsAWholeTopicClaimAndAnUnownedPartition(t *testing.T) {
	v := newStateView(&marshal.GroupState{
		State: marshal.State{
			Instances: []marshal.InstanceState{{Instance: "i", Client: "w", Rate: 100, Busy: 3}},
			Pauses:    []marshal.PauseState{{Topic: "a", Partition: -1, Except: []int32{0}}},
		},
		Keys: []marshal.KeyLag{
			{KeyState: marshal.KeyState{Topic: "a", Partition: -1, Instance: "i", Client: "w", Parts: []int64{5, -1}, Rate: 100, Busy: 3}, Ends: []int64{12, 9}},
			{KeyState: marshal.KeyState{Topic: "b", Client: "w", Next: 1, Rate: 100, Busy: 1}, End: 4},
		},
	}, &trend{}, newWaitMemory())
	var rows []string
	for _, p := range v.Partitions {
		rows = append(rows, fmt.Sprintf("%s/%d %q %d %t %v", p.Topic, p.Partition, p.Owner, p.Lag, p.Paused, p.HandlerTime))
	}
	assert.Equal(t, []string{`a/0 "w" 7 false 30ms`, `a/1 "w" -1 true 30ms`, `b/0 "" 3 false 10ms`}, rows)
	assert.Equal(t, 2, v.Members[0].Partitions)
	assert.EqualValues(t, 7, v.Members[0].Lag)
	assert.Equal(t, 0.75, v.Members[0].Load)
	assert.EqualValues(t, 10, v.Series[0].Lag)
}

func TestOwnershipHistoryMergesRelatedChangesAndIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src := newFakeSource(1, 1, 2)
		h := newHandler(src)
		poll := func(after time.Duration) historyView {
			time.Sleep(after)
			return getView[historyView](t, h, historyURL)
		}
		first := poll(0)
		require.Len(t, first.Moves, 1)
		assert.Equal(t, []string{"topic-0/0", "topic-0/1"}, first.Moves[0].Claims)
		assert.Equal(t, first, poll(time.Minute))

		src.changes = append(src.changes, newFakeSource(1, 1, maxChanges).changes...)
		full := poll(time.Minute)
		assert.True(t, full.Truncated)
		assert.Equal(t, maxChanges, len(full.Moves[0].Claims))
		assert.Zero(t, len(poll(55*time.Minute).Moves))
	})
}
