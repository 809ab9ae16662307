package forward

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
)

// The HTTP transport gives a connection to a waiting request before the previous request on it has its
// response. Closing the connection because of its age at that moment must not break the waiting
// request.
func TestClosingOldConnectionBreaksNoRequest(t *testing.T) {
	const senders, each = 8, 4
	for name, start := range map[string]func(*httptest.Server){"http": (*httptest.Server).Start, "https": (*httptest.Server).StartTLS} {
		t.Run(name, func(t *testing.T) {
			var requests atomic.Int64
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				requests.Add(1)
				_, _ = io.Copy(io.Discard, r.Body)
			}))
			server.Config.ErrorLog = quietLog
			start(server)
			defer server.Close()
			f := forwarderTo(t, server.URL)
			f.client.pooled.TLSClientConfig = server.Client().Transport.(*http.Transport).TLSClientConfig
			f.client.pooled.MaxConnsPerHost = 2        // so that other requests are always waiting for a connection
			f.client.connections.lifetimes.Timeout = 0 // each connection is closed after one request

			var wg sync.WaitGroup
			for range senders {
				wg.Go(func() {
					for i := range each {
						assert.NoError(t, f.handle(t.Context(), message(0, strings.Repeat("x", i%2*100_000))))
					}
				})
			}
			wg.Wait()
			assert.EqualValues(t, senders*each, requests.Load())
		})
	}
}
