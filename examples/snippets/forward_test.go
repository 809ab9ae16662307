package snippets

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestPanicInAnHTTPHandlerResponds500OrAbortsTheResponse(t *testing.T) {
	defer log.SetOutput(log.Writer())
	log.SetOutput(io.Discard)
	status := func(handler http.HandlerFunc) int {
		response := httptest.NewRecorder()
		recoverPanics(handler).ServeHTTP(response, httptest.NewRequest(http.MethodPost, "/orders", nil))
		return response.Code
	}
	assert.Equal(t, http.StatusAccepted, status(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusAccepted) }))
	assert.Equal(t, http.StatusInternalServerError, status(func(http.ResponseWriter, *http.Request) { panic("bad order") }))
	assert.PanicsWithValue(t, http.ErrAbortHandler, func() {
		status(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, "half a reply")
			panic("bad order")
		})
	}, "a 200 would commit the message")
}
