package memnet

import (
	"net/http"
	"testing"
)

// ServeHTTP starts a server on the network of a simulated test, and returns its URL. Until the test ends,
// http.DefaultTransport dials on that network, so that code which takes no client reaches the server.
func ServeHTTP(t *testing.T, handler http.Handler) string {
	t.Helper()
	listener, err := Of(t).Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: handler}
	go func() { _ = server.Serve(listener) }() // until Close
	usual, transport := http.DefaultTransport, &http.Transport{DialContext: Of(t).DialContext}
	http.DefaultTransport = transport
	t.Cleanup(func() {
		http.DefaultTransport = usual
		transport.CloseIdleConnections()
		_ = server.Close()
	})
	return "http://" + listener.Addr().String()
}
