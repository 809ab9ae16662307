package main

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestUIServesDemoToLocalhostOnly(t *testing.T) {
	t.Parallel()
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	output, stdout := io.Pipe()
	wg.Go(func() {
		defer stdout.Close()
		assert.Zero(t, run(ctx, []string{"ui", "-demo", "-listen", ":0", "-o", "json"}, stdout, t.Output()))
	})
	var started struct{ URL string }
	require.NoError(t, json.NewDecoder(output).Decode(&started))
	wg.Go(func() { io.Copy(io.Discard, output) })
	get := func(t require.TestingT, host, query string) (int, string) {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, started.URL+query, nil)
		require.NoError(t, err)
		request.Host, request.Close = host, true
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		return response.StatusCode, string(body)
	}

	for host, want := range map[string]int{"localhost:1": 200, "[::1]:80": 200, "127.0.0.1": 200, "example.test": 403, "localhost.example.test:80": 403} {
		status, _ := get(t, host, "")
		assert.Equal(t, want, status, host)
	}
	page, err := url.Parse(started.URL)
	require.NoError(t, err)
	code, _, errs := runCommand(t, "ui", "-demo", "-listen", page.Host)
	assert.Equal(t, 1, code)
	assert.Contains(t, errs, "already in use")

	for _, want := range [][2]string{
		{"history", `"kind":"handover"`}, {"history", `"kind":"eviction"`}, {"state", `"code":"retrying"`},
	} {
		assert.EventuallyWithT(t, func(t *assert.CollectT) {
			_, body := get(t, "localhost", "?group=billing&data="+want[0])
			assert.Contains(t, body, want[1])
		}, 3*time.Minute, 500*time.Millisecond)
	}
}

func TestUIRejectsBadFlags(t *testing.T) {
	for want, args := range map[string][]string{
		"use host:port": {"ui", "-demo", "-listen", "8080"},
		"omit -group":   {"ui", "-demo", "-group", "g"},
	} {
		code, _, errs := runCommand(t, args...)
		assert.Equal(t, 2, code)
		assert.Contains(t, errs, want)
	}
}
