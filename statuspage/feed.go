package statuspage

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
)

const (
	readTimeout = time.Minute // without progress of a search
	// After slowRead, viewers get the previous sample with an error. It is longer than Admin waits
	// for end offsets, so that one partition without a leader does not make the page stale.
	slowRead      = 6 * time.Second
	notFoundDelay = 10 * time.Second // a missing group is expensive: Admin looks for similar names
	maxTextBytes  = 512

	// These are headers so that all viewers can share one encoded body.
	ageHeader   = "Marshal-Age"   // the sample's age in milliseconds
	errorHeader = "Marshal-Error" // why there is no newer sample, percent-encoded
)

// A feed serves the result of read as JSON. Only requests start a read, one at a time and at most
// once per interval. A read outlives its request, because other viewers may be waiting for it.
type feed[View any] struct {
	interval time.Duration
	read     func(context.Context) (View, error)

	mu      sync.Mutex
	sample  sample
	due     time.Time     // when the next read may start
	started time.Time     // when the current read started
	done    chan struct{} // closed when the current read ends; nil if there is none
}

// A sample is the result of the last successful read, with the error of any later one.
type sample struct {
	json, gzipped []byte
	time          time.Time
	err           error
}

func (f *feed[View]) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s := f.get(r.Context())
	if s.err != nil {
		status, text := http.StatusServiceUnavailable, "The server cannot read from Kafka: "
		if isNotFound(s.err) {
			status, text = http.StatusNotFound, "Not found: "
		}
		text += strings.TrimPrefix(s.err.Error(), "marshal: ")
		if s.json == nil {
			fail(w, status, text)
			return
		}
		setError(w, text)
	}
	w.Header().Set(ageHeader, strconv.FormatInt(time.Since(s.time).Milliseconds(), 10))
	w.Header().Set("Content-Type", "application/json")
	w.Header().Add("Vary", "Accept-Encoding")
	body := s.json
	if acceptsGzip(r) && w.Header().Get("Content-Encoding") == "" { // middleware may compress already
		w.Header().Set("Content-Encoding", "gzip")
		body = s.gzipped
	}
	w.Write(body)
}

// get returns the latest sample, after refreshing it if that is due.
func (f *feed[View]) get(ctx context.Context) sample {
	f.mu.Lock()
	if now := time.Now(); f.done == nil && !now.Before(f.due) {
		f.started, f.done = now, make(chan struct{})
		go f.refresh()
	}
	started, done := f.started, f.done
	f.mu.Unlock()
	if done == nil {
		return f.latest()
	}
	select {
	case <-done:
		return f.latest()
	case <-ctx.Done():
	case <-time.After(time.Until(started.Add(slowRead))):
	}
	s := f.latest()
	if s.err == nil {
		s.err = fmt.Errorf("no result within %v; still trying", slowRead)
	}
	return s
}

func (f *feed[View]) refresh() {
	s, err := f.takeSample()
	f.mu.Lock()
	defer f.mu.Unlock()
	delay := f.interval
	switch f.sample.err = err; {
	case err == nil:
		f.sample = s
	case isNotFound(err):
		delay = notFoundDelay
	default:
		delay = sampleInterval
	}
	close(f.done)
	f.due, f.done = time.Now().Add(delay), nil
}

func (f *feed[View]) takeSample() (s sample, err error) {
	defer func() { // net/http does not guard this goroutine, and the page must not crash a worker
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v", cause)
		}
	}()
	ctx, cancel := coordlog.WithIdleLimit(context.Background(), readTimeout)
	defer cancel()
	view, err := f.read(ctx)
	if err != nil {
		return s, err
	}
	if s.json, err = json.Marshal(view); err != nil {
		return s, err
	}
	var compressed bytes.Buffer
	zw, _ := gzip.NewWriterLevel(&compressed, gzip.BestSpeed) // the level is valid
	zw.Write(s.json)
	err = zw.Close()
	s.gzipped, s.time = compressed.Bytes(), time.Now()
	return s, err
}

func (f *feed[View]) latest() sample {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.sample
}

func (f *feed[View]) busy() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.done != nil
}

func isNotFound(err error) bool {
	_, ok := errors.AsType[*marshal.NotFoundError](err)
	return ok
}

// acceptsGzip recognises what browsers send. Other clients get plain JSON, which is always valid.
func acceptsGzip(r *http.Request) bool {
	for coding := range strings.SplitSeq(r.Header.Get("Accept-Encoding"), ",") {
		if strings.TrimSpace(coding) == "gzip" {
			return true
		}
	}
	return false
}

func setError(w http.ResponseWriter, text string) {
	text = strings.Join(strings.Fields(text), " ")
	w.Header().Set(errorHeader, url.PathEscape(strings.ToValidUTF8(text[:min(len(text), maxTextBytes)], "")))
}

func fail(w http.ResponseWriter, status int, text string) {
	setError(w, text)
	http.Error(w, text, status)
}
