package statuspage

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
)

const (
	maxTextBytes = 512

	// These are headers so that all viewers can share one encoded body.
	ageHeader   = "Marshal-Age"   // the sample's age in milliseconds
	errorHeader = "Marshal-Error" // why there is no newer sample, percent-encoded
)

// A feed serves samples of a view as JSON.
type feed struct{ sampler[body] }

type body struct{ json, gzipped []byte }

func newFeed[View any](interval time.Duration, read func(context.Context) (View, error)) *feed {
	return &feed{sampler[body]{interval: interval, read: func(ctx context.Context) (b body, err error) {
		view, err := read(ctx)
		if err != nil {
			return b, err
		}
		if b.json, err = json.Marshal(view); err != nil {
			return b, err
		}
		var compressed bytes.Buffer
		zw, _ := gzip.NewWriterLevel(&compressed, gzip.BestSpeed) // the level is valid
		zw.Write(b.json)
		err = zw.Close()
		b.gzipped = compressed.Bytes()
		return b, err
	}}}
}

func (f *feed) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s := f.get(r.Context(), slowRead)
	if s.err != nil {
		status, text := http.StatusServiceUnavailable, "The server cannot read from Kafka: "
		if isNotFound(s.err) {
			status, text = http.StatusNotFound, "Not found: "
		}
		text += errorText(s.err)
		if s.time.IsZero() {
			fail(w, status, text)
			return
		}
		setError(w, text)
	}
	w.Header().Set(ageHeader, strconv.FormatInt(time.Since(s.time).Milliseconds(), 10))
	w.Header().Set("Content-Type", "application/json")
	w.Header().Add("Vary", "Accept-Encoding")
	content := s.value.json
	if acceptsGzip(r) && w.Header().Get("Content-Encoding") == "" { // middleware may compress already
		w.Header().Set("Content-Encoding", "gzip")
		content = s.value.gzipped
	}
	w.Write(content)
}

// errorText returns an error as one line of limited length.
func errorText(err error) string { return oneLine(strings.TrimPrefix(err.Error(), "marshal: ")) }

func oneLine(text string) string {
	text = strings.Join(strings.Fields(text), " ")
	return strings.ToValidUTF8(text[:min(len(text), maxTextBytes)], "")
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
	w.Header().Set(errorHeader, url.PathEscape(oneLine(text)))
}

func fail(w http.ResponseWriter, status int, text string) {
	setError(w, text)
	http.Error(w, text, status)
}
