package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/neterr"
	"github.com/kafka-marshal/marshal/statuspage"
)

const aboutUI = `
Serves a live, read-only status page: problems, members, a partition map, lag and rates, and the
history of ownership. Stop it with Ctrl-C or SIGTERM. With -o json, it prints {"url": ...}.

The page has no authentication. On a loopback address it answers only requests for localhost or a
loopback address, so that other websites cannot read it through your browser.

Exit code 0: stopped by a signal, 1: the server could not start or failed, 2: usage error,
3: the brokers or the coordination topic could not be read.
`

func ui(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	t := newTool("ui", aboutUI, stdout, stderr)
	addr := t.flags.String("listen", "localhost:8080", "`host:port` to listen on; the host defaults to localhost,\nand 0.0.0.0 means all interfaces")
	group := t.flags.String("group", "", "`name` of the only group to show; all groups if omitted")
	demo := t.flags.Bool("demo", false, "show a sample fleet on an in-memory broker; needs no Kafka")
	if err := parse(t.flags, args); err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	if *demo {
		for _, name := range []string{"brokers", "config", "log-topic", "group"} {
			if isSet(t.flags, name) {
				return usagef("-demo runs its own broker and group; omit -%s", name)
			}
		}
		fleet, err := startSampleFleet(ctx, t.logger(), stop)
		if err != nil {
			return err
		}
		defer fleet.close()
		*t.brokers, *group = fleet.broker.Addrs()[0], sampleGroup
	} else if err := t.flags.readVariables(os.Getenv); err != nil {
		return err
	}
	if err := t.checkSharedFlags(); err != nil {
		return err
	}
	listener, err := listenHTTP(ctx, *addr, "localhost")
	if err != nil {
		return err
	}
	defer listener.Close()
	cluster, disconnect, err := t.dial(ctx)
	if err != nil {
		return err
	}
	defer disconnect()
	if *demo {
		t.notef("to try the commands that the page suggests: export MARSHAL_BROKERS=%s", *t.brokers)
	}
	var groups []string
	if *group != "" {
		groups = []string{*group}
	}
	return t.servePage(ctx, listener, statuspage.New(cluster.Admin(), groups...))
}

// listenHTTP opens the port of -listen. defaultHost applies if addr has no host.
func listenHTTP(ctx context.Context, addr, defaultHost string) (net.Listener, error) {
	host, port, err := net.SplitHostPort(addr)
	if _, portErr := strconv.ParseUint(port, 10, 16); err != nil || portErr != nil {
		return nil, usagef("-listen %s: use host:port, as in localhost:8080", addr)
	}
	open := net.Listen
	if n := networkOf(ctx); n != nil {
		open = n.Listen
	}
	listener, err := open("tcp", net.JoinHostPort(cmp.Or(host, defaultHost), port))
	if neterr.InUse(err) {
		return nil, fmt.Errorf("%s is already in use; choose another port with -listen", addr)
	}
	return listener, err
}

// servePage prints the page's address and serves it until ctx ends.
func (t *tool) servePage(ctx context.Context, listener net.Listener, page http.Handler) error {
	addr := *listener.Addr().(*net.TCPAddr)
	if addr.IP.IsLoopback() {
		page = requireLocalHost(page)
	} else {
		t.notef("the page has no authentication: anyone who can reach %s can read it", &addr)
	}
	if addr.IP.IsUnspecified() {
		addr.IP = net.IPv4(127, 0, 0, 1)
	}
	link := "http://" + addr.String() + "/"
	if !t.json() {
		fmt.Fprintf(t.stdout, "Serving the status page at %s (press Ctrl-C to stop)\n", link)
	} else if err := printJSON(t.stdout, map[string]string{"url": link}); err != nil {
		return err
	}
	server := &http.Server{Handler: page, ReadTimeout: 10 * time.Second, WriteTimeout: time.Minute, IdleTimeout: time.Minute}
	defer context.AfterFunc(ctx, func() { server.Close() })()
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	if cause := context.Cause(ctx); errors.Is(cause, errSampleFleet) {
		return cause
	}
	return nil
}

// requireLocalHost prevents DNS rebinding. It accepts any port, so that tunnels work.
func requireLocalHost(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := strings.TrimSuffix((&url.URL{Host: r.Host}).Hostname(), ".")
		if !strings.EqualFold(host, "localhost") && !net.ParseIP(host).IsLoopback() {
			http.Error(w, "Open this page as localhost, or start marshal ui with another -listen address.", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}
