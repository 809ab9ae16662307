package snippets

import (
	"log"
	"net/http"
	"runtime/debug"
)

// recoverPanics answers 500 if next panics.
func recoverPanics(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		response := &startedWriter{ResponseWriter: w}
		defer func() {
			cause := recover()
			if cause == nil {
				return
			}
			log.Printf("panic at offset %q: %v\n%s", r.Header.Get("Marshal-Offset"), cause, debug.Stack())
			if response.started { // too late for a 500, and the 200 must not be completed
				panic(http.ErrAbortHandler)
			}
			http.Error(w, "the handler panicked", http.StatusInternalServerError)
		}()
		next.ServeHTTP(response, r)
	})
}

// startedWriter records whether a response has begun.
type startedWriter struct {
	http.ResponseWriter
	started bool
}

func (w *startedWriter) WriteHeader(status int) {
	w.started = true
	w.ResponseWriter.WriteHeader(status)
}

func (w *startedWriter) Write(p []byte) (int, error) {
	w.started = true
	return w.ResponseWriter.Write(p)
}
