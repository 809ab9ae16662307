// Command webhook posts each message of the topic "orders" to an HTTP service that limits its rate.
package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/kafka-marshal/marshal"
)

const concurrency = 64

func main() {
	id := flag.String("id", "worker-1", "client ID, unique within the group")
	broker := flag.String("broker", "localhost:9092", "bootstrap broker")
	url := flag.String("url", "", "where to post the messages (required)")
	flag.Parse()
	if *url == "" {
		log.Fatal("-url is required")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	if err := run(ctx, *id, *broker, *url); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, id, broker, url string) error {
	m, err := marshal.NewMarshaler(id, "webhook", []string{broker})
	if err != nil {
		return err
	}
	defer m.Terminate()
	return consume(ctx, m, url)
}

// consume posts the messages of "orders" to url until ctx ends.
func consume(ctx context.Context, m *marshal.Marshaler, url string) error {
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{
		DrainTimeout: 35 * time.Second, // above Timeout, so that running handlers can finish
	})
	if err != nil {
		return err
	}
	client := newClient()
	defer client.CloseIdleConnections()
	return c.Run(ctx, post(client, url), marshal.RunOptions{
		Concurrency:     concurrency,
		RateLimit:       100, // requests per second, for the whole group
		Timeout:         30 * time.Second,
		MaxOutage:       time.Hour,
		MaxCrashes:      3,
		DeadLetterTopic: "orders.dlq",
	})
}

// newClient returns a client that does not follow redirects.
func newClient() *http.Client {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.MaxIdleConnsPerHost = concurrency
	return &http.Client{
		Transport: transport,
		// Following a 301 or 302 would turn the POST into a GET, whose success would commit the message.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// post returns a handler that sends each message to url.
func post(client *http.Client, url string) marshal.Handler {
	return func(ctx context.Context, m *marshal.Message) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(m.Value))
		if err != nil {
			return err
		}
		req.Header.Set("Content-Type", "application/json")
		req.Header.Set("Idempotency-Key", fmt.Sprintf("%s/%d/%d/%d", m.Topic, m.Partition, m.Offset, m.Timestamp.UnixMilli()))
		resp, err := client.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		_, _ = io.CopyN(io.Discard, resp.Body, 64<<10) // so that the connection can be reused
		return result(resp)
	}
}

// result tells Run what to do after a response.
func result(resp *http.Response) error {
	if resp.StatusCode/100 == 2 {
		return nil
	}
	err := fmt.Errorf("the service returned %s", resp.Status)
	switch resp.StatusCode {
	case http.StatusTooManyRequests:
		return marshal.RetryAfter(err, delay(resp)) // this key waits
	case http.StatusServiceUnavailable:
		return marshal.Unavailable(err, delay(resp)) // the whole worker waits
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		return marshal.Permanent(err)
	}
	return err
}

// delay reads the Retry-After header, which holds seconds or a date. Without a valid header it returns
// 0, which selects Run's usual backoff.
func delay(resp *http.Response) time.Duration {
	value := resp.Header.Get("Retry-After")
	if seconds, err := strconv.ParseUint(value, 10, 32); err == nil {
		return time.Duration(seconds) * time.Second
	}
	if date, err := http.ParseTime(value); err == nil {
		return time.Until(date)
	}
	return 0
}
