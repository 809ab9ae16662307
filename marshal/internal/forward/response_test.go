package forward

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
)

func TestStatusCodeDecidesCommitRetryOrDeadLetter(t *testing.T) {
	var requests atomic.Int64
	f := serve(t, func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		status, _ := strconv.Atoi(r.Header.Get("Marshal-Offset"))
		w.Header().Set("Location", "/elsewhere")
		w.WriteHeader(status)
	})
	for want, statuses := range map[string][]int64{
		"commit":      {200, 201, 202, 204, 299},
		"dead letter": {400, 413, 422, 431},
		"key waits":   {429, 503, 300, 301, 302, 303, 304, 307, 308, 401, 403, 404, 405, 415},
		"attempt":     {101, 402, 408, 409, 410, 500, 502, 504, 599},
	} {
		for _, status := range statuses {
			before, m := requests.Load(), message(status, "value")
			err := f.handle(t.Context(), m)
			assert.Equal(t, want, effect(err), "status %d", status)
			assert.Equal(t, before+1, requests.Load(), "status %d should cause exactly one request, with no redirect or retry", status)
			assert.Empty(t, m.Emitted())
			if err != nil {
				assert.ErrorContains(t, err, fmt.Sprint("the service returned ", status))
				assert.Equal(t, want == "key waits" && status != 429 && status != 503, strings.Contains(err.Error(), "wrong URL or credential"), "status %d", status)
			}
		}
	}
}

func TestRetryAfterHeaderSetsTheRetryDelay(t *testing.T) {
	now := time.Date(2026, 1, 31, 8, 0, 0, 0, time.UTC)
	for value, want := range map[string]time.Duration{
		"7": 7 * time.Second, "Sat, 31 Jan 2026 08:01:00 GMT": time.Minute, "99999999999999999999999": 24 * time.Hour,
		"": 0, "-1": 0, "soon": 0, "Sat, 31 Jan 2026 07:00:00 GMT": 0,
	} {
		assert.Equal(t, want, parseRetryAfter(value, now), value)
	}

	f := serve(t, func(w http.ResponseWriter, r *http.Request) {
		status, _ := strconv.Atoi(r.Header.Get("Marshal-Offset"))
		w.Header().Set("Retry-After", r.Header.Get("Marshal-Key"))
		w.WriteHeader(status)
	})
	respondWith := func(status int64, retryAfter string) error {
		m := message(status, "")
		m.Key = []byte(retryAfter)
		return f.handle(t.Context(), m)
	}
	d, _ := marshal.IsRetryAfter(respondWith(429, "7"))
	assert.Equal(t, 7*time.Second, d)
	d, _ = marshal.IsUnavailable(respondWith(503, "7"))
	assert.Equal(t, 7*time.Second, d)
	d, _ = marshal.IsRetryAfter(respondWith(413, "7"))
	assert.Equal(t, 7*time.Second, d)
	assert.Equal(t, "key waits", effect(respondWith(413, "0")))
}

func TestOnlyACompleteReplyIsEmitted(t *testing.T) {
	const ok, chunked = "HTTP/1.1 200 OK\r\nConnection: close\r\n", "Transfer-Encoding: chunked\r\n\r\n"
	largest := strings.Repeat("x", MaxReply)
	for name, c := range map[string]struct{ raw, reply, effect, withoutTopic string }{
		"with a length":                   {ok + "Content-Length: 5\r\n\r\nhello", "hello", "commit", "commit"},
		"in chunks":                       {ok + chunked + "5\r\nhello\r\n0\r\n\r\n", "hello", "commit", "commit"},
		"empty":                           {ok + chunked + "0\r\n\r\n", "", "commit", "commit"},
		"at the limit":                    {ok + fmt.Sprintf("Content-Length: %d\r\n\r\n", MaxReply) + largest, largest, "commit", "commit"},
		"cut off":                         {ok + "Content-Length: 9\r\n\r\nhello", "", "key waits", "key waits"},
		"cut off in chunks":               {ok + chunked + "5\r\nhello\r\n", "", "key waits", "key waits"},
		"cut off in headers":              {ok, "", "key waits", "key waits"},
		"ended by closing the connection": {"HTTP/1.0 200 OK\r\n\r\nhello", "", "key waits", "commit"},
		"compressed":                      {ok + "Content-Encoding: identity, GZip\r\nContent-Length: 5\r\n\r\nhello", "", "key waits", "commit"},
		"compressed, empty":               {ok + "Content-Encoding: gzip\r\n" + chunked + "0\r\n\r\n", "", "commit", "commit"},
		"not compressed":                  {ok + "Content-Encoding: Identity\r\nContent-Length: 5\r\n\r\nhello", "hello", "commit", "commit"},
		"Content-Length too large":        {ok + fmt.Sprintf("Content-Length: %d\r\n\r\n", MaxReply+1) + largest + "x", "", "dead letter", "commit"},
		"large in chunks":                 {ok + chunked + fmt.Sprintf("%x\r\n%sx\r\n0\r\n\r\n", MaxReply+1, largest), "", "dead letter", "commit"},
	} {
		t.Run(name, func(t *testing.T) {
			handler := func(w http.ResponseWriter, r *http.Request) { hangUp(w, r, c.raw) }
			m := message(0, "value")
			m.Key = []byte("key")
			assert.Equal(t, c.effect, effect(serve(t, handler).handle(t.Context(), m)))
			var want []marshal.Output
			if c.reply != "" {
				want = append(want, marshal.Output{Topic: "invoices", Key: m.Key, Value: []byte(c.reply)})
			}
			assert.Equal(t, want, m.Emitted())

			m = message(0, "value")
			assert.Equal(t, c.withoutTopic, effect(serve(t, handler, func(c *Config) { c.OutputTopic = "" }).handle(t.Context(), m)))
			assert.Empty(t, m.Emitted())
		})
	}
}

func TestRequestAsksForUncompressedReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := serveInMemory(t, func(w http.ResponseWriter, r *http.Request) {
			assert.Equal(t, "identity", r.Header.Get("Accept-Encoding"))
			w.Header().Set("Content-Encoding", "gzip")
			_, _ = io.WriteString(w, "\x1f\x8b")
		})
		assert.ErrorContains(t, f.handle(t.Context(), message(0, "")), `the reply has Content-Encoding "gzip", so it is not written`)
	})
}

// failsEarly is a connection whose writes fail a moment before its response can be read, as happens with TCP.
type failsEarly struct {
	net.Conn
	reset chan struct{}
}

func (c failsEarly) Write([]byte) (int, error) {
	time.AfterFunc(time.Millisecond, func() {
		select {
		case c.reset <- struct{}{}:
		default:
		}
	})
	return 0, syscall.EPIPE
}

func TestEarlyResponseIsUsedEvenIfSendingTheRequestBodyFails(t *testing.T) {
	const response = "HTTP/1.1 429 Too Many Requests\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
	large := message(0, strings.Repeat("x", 900<<10))
	synctest.Test(t, func(t *testing.T) {
		f := forwarderTo(t, "http://service", func(c *Config) {
			c.Dial = func(context.Context, string, string) (net.Conn, error) {
				client, server := net.Pipe()
				conn := failsEarly{client, make(chan struct{}, 1)}
				go func() {
					<-conn.reset
					_, _ = io.WriteString(server, response)
					server.Close()
				}()
				return conn, nil
			}
		})
		assert.ErrorContains(t, f.handle(t.Context(), large), "the service returned 429")
	})

	f := serve(t, func(w http.ResponseWriter, _ *http.Request) { // over TCP, the close resets the connection
		conn, _, _ := http.NewResponseController(w).Hijack()
		_, _ = io.WriteString(conn, response)
		conn.Close()
	})
	for range 20 {
		assert.ErrorContains(t, f.handle(t.Context(), large), "the service returned 429")
	}
}

func TestLargeRecordHeadersAreReportedAndCanBeOmitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got http.Header
		allows8KB := func(w http.ResponseWriter, r *http.Request) {
			if got = r.Header; len(got.Get("Marshal-Headers")) > 8<<10 {
				w.WriteHeader(http.StatusRequestHeaderFieldsTooLarge)
			}
		}
		m := message(0, "", "tenant", "a", "signature", strings.Repeat("\xff", 3000), "type", "order")
		err := serveInMemory(t, allows8KB).handle(t.Context(), m)
		assert.Equal(t, "dead letter", effect(err))
		assert.Regexp(t, "431.*Marshal-Headers has 9030 bytes.*-max-header-bytes", err)

		require.NoError(t, serveInMemory(t, allows8KB, func(c *Config) { c.MaxHeaderBytes = 4096 }).handle(t.Context(), m))
		assert.Equal(t, "tenant=a&type=order", got.Get("Marshal-Headers"))
		assert.Equal(t, "1", got.Get("Marshal-Headers-Omitted"))
	})
}

func TestEndlessResponseBodyIsNotReadToTheEnd(t *testing.T) {
	for _, c := range []struct {
		status        int
		topic, effect string
	}{{200, "invoices", "dead letter"}, {200, "", "commit"}, {500, "", "attempt"}} {
		synctest.Test(t, func(t *testing.T) {
			written := make(chan int)
			f := serveInMemory(t, func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(c.status)
				total, chunk := 0, make([]byte, 32<<10)
				for ; total < 100*MaxReply; total += len(chunk) {
					if _, err := w.Write(chunk); err != nil {
						break
					}
				}
				written <- total
			}, func(config *Config) { config.OutputTopic = c.topic })
			assert.Equal(t, c.effect, effect(f.handle(t.Context(), message(0, ""))))
			assert.Less(t, <-written, 2*MaxReply)
		})
	}
}

func TestErrorQuotesOnlyStartOfResponseBody(t *testing.T) {
	f := serve(t, func(w http.ResponseWriter, r *http.Request) {
		hangUp(w, r, "HTTP/1.0 500 \x1b[2J\r\n\r\nno\x1b[2J\n\xff"+strings.Repeat("x", 10_000))
	})
	assert.EqualError(t, f.handle(t.Context(), message(0, "")),
		`the service returned 500 Internal Server Error: "no\x1b[2J\n\xff`+strings.Repeat("x", maxQuote-8)+`"...`)
}

func TestErrorRedactsCredentials(t *testing.T) {
	token := strings.Repeat("secret", 100) // longer than the part of the body that an error quotes
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		user, password, _ := r.BasicAuth()
		echo := fmt.Sprintln(user, password, r.Header.Get("Authorization"), r.URL.Query().Get("key"), strings.TrimPrefix(r.Header.Get("X-Token"), "Bearer "))
		if r.Header.Get("Marshal-Offset") == "1" {
			hangUp(w, r, "HTTP/1.1 200 OK\r\n"+echo+"\r\n") // a malformed header, which the transport quotes
			return
		}
		http.Error(w, echo, http.StatusUnauthorized)
	}))
	defer server.Close()
	headers, err := LoadHeaderFile(writeFile(t, "X-Token: Bearer "+token))
	require.NoError(t, err)
	f := forwarderTo(t, "http://billing:secret1@"+server.Listener.Addr().String()+"/?key=secret2", func(c *Config) { c.Headers = headers })
	for offset := range int64(2) {
		f.client.closeIdleConnections() // the first break of a reused connection is not reported, so use a new one
		err := f.handle(t.Context(), message(offset, ""))
		assert.ErrorContains(t, err, "billing [redacted] Basic [redacted] [redacted] [redacted]")
		assert.NotContains(t, err.Error(), "secret")
	}
}

func TestConnectionFailurePausesWholeForwarder(t *testing.T) {
	untrusted := httptest.NewUnstartedServer(nil)
	untrusted.Config.ErrorLog = quietLog
	untrusted.StartTLS()
	defer untrusted.Close()

	forwarded, err := net.Listen("tcp", "127.0.0.1:0") // behaves like a forwarded port whose service is down
	require.NoError(t, err)
	defer forwarded.Close()
	go func() {
		for conn, err := forwarded.Accept(); err == nil; conn, err = forwarded.Accept() {
			conn.Close()
		}
	}()

	for _, address := range []string{"http://" + testenv.RefusingAddr(t), untrusted.URL, "http://" + forwarded.Addr().String()} {
		assert.Equal(t, "worker waits", effect(forwarderTo(t, address).handle(t.Context(), message(0, ""))), address)
	}
}

func TestHTTPSUsesHTTP1EvenIfServerOffersHTTP2(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.Proto) }))
	server.EnableHTTP2 = true
	server.TLS = &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	server.StartTLS()
	defer server.Close()
	f := forwarderTo(t, server.URL)
	f.client.pooled.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
	f.client.pooled.TLSClientConfig.RootCAs.AddCert(server.Certificate())

	m := message(0, "value")
	require.NoError(t, f.handle(t.Context(), m))
	assert.Equal(t, []marshal.Output{{Topic: "invoices", Value: []byte("HTTP/1.1")}}, m.Emitted())
}

func TestTimeoutCountsAsAttemptOnlyOnceConnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := serveInMemory(t, func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Marshal-Offset") == "1" {
				_, _ = io.WriteString(w, "the start of a reply")
				_ = http.NewResponseController(w).Flush()
			}
			<-r.Context().Done()
		})
		for offset := range int64(2) {
			began, m := time.Now(), message(offset, "")
			err := f.handle(t.Context(), m)
			assert.Equal(t, "attempt", effect(err))
			assert.ErrorIs(t, err, context.DeadlineExceeded)
			assert.Equal(t, watchTime+patience, time.Since(began), "the service should get the whole timeout")
			assert.Empty(t, m.Emitted())
		}

		silent := forwarderTo(t, "http://service", func(c *Config) {
			c.Dial = func(context.Context, string, string) (net.Conn, error) {
				<-t.Context().Done()
				return nil, net.ErrClosed
			}
		})
		assert.Equal(t, "worker waits", effect(silent.handle(t.Context(), message(0, ""))))
	})
}
