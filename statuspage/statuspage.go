// Package statuspage serves a live, read-only web page about Marshal groups: their problems, dead
// letters, members, partitions, lag and ownership history. The command "marshal ui" serves the same page.
//
// The page has no authentication. It shows client IDs, host names, topics and offsets, so mount it
// where you would mount net/http/pprof.
//
// The page has these limits:
//
//   - The list has figures for the first 200 groups. Any valid group ID works, up to 1,024 bytes of UTF-8.
//   - A group's page is designed for up to 10,000 partitions and 200 members.
//   - The charts cover only the time for which the page was open, up to 15 minutes.
//   - The timeline covers the last hour, up to 30,000 changes.
//   - The server keeps the charts and timelines of 16 groups.
package statuspage

import (
	"context"
	"fmt"
	"iter"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const (
	sampleInterval = 1500 * time.Millisecond // a little shorter than the page's polling interval
	groupsInterval = 30 * time.Second        // listing groups reads the new records of every shard
	maxWatched     = 16
)

// New returns a handler that shows the given groups, or every group in the coordination topic if
// none is given. It ignores the request's path, so it works under any prefix, with or without
// [http.StripPrefix]. It accepts only GET and HEAD.
//
// The handler reads from Kafka only while someone has the page open, and all viewers share those
// reads. It does not need to be closed.
func New(admin *marshal.Admin, groups ...string) http.Handler {
	if admin == nil {
		panic("statuspage: New needs an Admin")
	}
	return newHandler(admin, groups...)
}

// source is the read-only part of marshal.Admin that the page uses.
type source interface {
	Groups(ctx context.Context) (marshal.GroupList, error)
	State(ctx context.Context, group string) (marshal.GroupState, error)
	History(ctx context.Context, group string, query marshal.HistoryQuery) (marshal.History, error)
	DeadLetters(ctx context.Context, group string, filter marshal.DeadLetterFilter) iter.Seq2[*marshal.DeadLetter, error]
	Retention(ctx context.Context, topic string) (marshal.Retention, error)
}

type handler struct {
	source    source
	allowed   []string // empty allows every group
	groups    *feed
	names     atomic.Pointer[[]string] // of the last sample of groups
	summaries *feed                    // separate, so that a group that is slow to read does not delay the list of names
	list      *groupList
	waits     *waitMemory

	mu      sync.Mutex
	watched []*watchedGroup // least recently viewed first
}

type watchedGroup struct {
	name                    string
	state, history, letters *feed
}

func newHandler(src source, groups ...string) *handler {
	h := &handler{source: src, allowed: slices.Compact(slices.Sorted(slices.Values(groups))), waits: newWaitMemory()}
	h.list = newGroupList(src, h.waits)
	h.groups = newFeed(groupsInterval, h.listGroups)
	h.summaries = newFeed(sampleInterval, h.summarizeGroups)
	return h
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Security-Policy", basePolicy)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Referrer-Policy", "no-referrer")
	w.Header().Set("Cache-Control", "no-store")
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "The status page is read-only.", http.StatusMethodNotAllowed)
		return
	}
	query := r.URL.Query()
	switch data := query.Get("data"); {
	case query.Has("asset"):
		serveAsset(w, r, query.Get("asset"))
	case data == "":
		servePage(w)
	case data == "groups":
		h.groups.ServeHTTP(w, r)
	case data == "summaries":
		h.summaries.ServeHTTP(w, r)
	case data == "state" || data == "history" || data == "letters":
		h.serveGroup(w, r, query.Get("group"), data)
	default:
		http.NotFound(w, r)
	}
}

func (h *handler) serveGroup(w http.ResponseWriter, r *http.Request, name, data string) {
	if name == "" || len(name) > lease.MaxLabel || len(h.allowed) > 0 && !slices.Contains(h.allowed, name) {
		fail(w, http.StatusNotFound, "This page does not show that group.")
		return
	}
	switch g := h.watch(name); {
	case g == nil:
		fail(w, http.StatusServiceUnavailable, fmt.Sprintf("The server is busy reading %d other groups.", maxWatched))
	case data == "state":
		g.state.ServeHTTP(w, r)
	case data == "letters":
		g.letters.ServeHTTP(w, r)
	default:
		g.history.ServeHTTP(w, r)
	}
}

// watch returns the feeds of a group, or nil if there is no room for them.
func (h *handler) watch(name string) *watchedGroup {
	h.mu.Lock()
	defer h.mu.Unlock()
	if i := slices.IndexFunc(h.watched, func(g *watchedGroup) bool { return g.name == name }); i >= 0 {
		g := h.watched[i]
		h.watched = append(slices.Delete(h.watched, i, i+1), g)
		return g
	}
	if len(h.watched) == maxWatched && !h.evict() {
		return nil
	}
	var trend trend
	var timeline timeline
	var letters letterCounter
	g := &watchedGroup{name: name}
	g.state = newFeed(sampleInterval, func(ctx context.Context) (stateView, error) {
		state, err := readState(ctx, h.source, name)
		if err != nil {
			return stateView{}, err
		}
		return newStateView(&state, &trend, h.waits), nil
	})
	g.history = newFeed(sampleInterval, func(ctx context.Context) (historyView, error) {
		return timeline.read(ctx, h.source, name)
	})
	g.letters = newFeed(lettersInterval, func(ctx context.Context) (lettersView, error) {
		return letters.read(ctx, h.source, name), nil
	})
	h.watched = append(h.watched, g)
	return g
}

// An unreadableError says why a group's state cannot be rebuilt from the coordination topic.
type unreadableError string

func (e unreadableError) Error() string { return string(e) }

func readState(ctx context.Context, src source, group string) (marshal.GroupState, error) {
	state, err := src.State(ctx, group)
	if err == nil && state.Unreadable != "" {
		err = unreadableError(state.Unreadable)
	}
	return state, err
}

// evict forgets a group that is not being read, and reports whether there was one. Groups without
// data go first, so that misspelled names do not erase a real group's charts.
func (h *handler) evict() bool {
	idle := func(g *watchedGroup) bool { return !g.state.busy() && !g.history.busy() && !g.letters.busy() }
	i := slices.IndexFunc(h.watched, func(g *watchedGroup) bool { return idle(g) && g.state.latest().time.IsZero() })
	if i < 0 {
		i = slices.IndexFunc(h.watched, idle)
	}
	if i >= 0 {
		h.watched = slices.Delete(h.watched, i, i+1)
	}
	return i >= 0
}

type groupsView struct {
	Time  int64     `json:"time"`
	Names []string  `json:"names"`
	Since time.Time `json:"since,omitzero"`
}

func (h *handler) listGroups(ctx context.Context) (view groupsView, err error) {
	list := marshal.GroupList{Names: h.allowed}
	if len(h.allowed) == 0 {
		if list, err = h.source.Groups(ctx); err != nil {
			return view, err
		}
	}
	h.names.Store(&list.Names)
	return groupsView{Time: time.Now().UnixMilli(), Names: append([]string{}, list.Names...), Since: list.Since}, nil
}

// summarizeGroups does not wait for newer names, because one unreadable shard fails the search for them.
func (h *handler) summarizeGroups(ctx context.Context) (listView, error) {
	s := h.groups.get(ctx, 0)
	if s.time.IsZero() {
		s = h.groups.get(ctx, slowRead)
	}
	if s.time.IsZero() {
		return listView{}, s.err
	}
	return h.list.read(ctx, *h.names.Load())
}
