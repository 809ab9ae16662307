package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"
)

// A member is a separate process that runs this program. It reads orders from its standard input, one
// per line, and prints a line in response once it has started to carry out each. It exits when the
// input ends.
const (
	orderJoin  = "join"  // create a client, and consume
	orderLeave = "leave" // leave gracefully, and respond when that is done
	orderCPU   = "cpu"   // print the CPU seconds used
)

// task says what a member does.
type task struct {
	Client  string // a key of clients
	Name    string
	Brokers []string
	Group   string
	Topic   string
	Journal string

	// The remaining fields apply only to Marshal. Zero values select the defaults.
	TTL      time.Duration
	Earliest bool
	Slow     bool // at most one message of a partition in flight, and four workers that sleep for a millisecond after each
	Members  int  // the number of members in this process
	LogTo    string
}

// consume reads until ctx ends, and then leaves.
type consume func(ctx context.Context, t *task, note func(partition int32, offset int64)) error

var clients = map[string]consume{
	"ours": ours, "sarama-eager": saramaEager, "sarama-cooperative": saramaCooperative, "kafka-go": kafkaGo,
	"franz-eager": franzEager, "franz-cooperative": franzCooperative, "kip-848": franzNextGen,
}

// serve carries out orders until there are no more.
func serve(text string) error {
	var t task
	if err := json.Unmarshal([]byte(text), &t); err != nil {
		return err
	}
	j, err := openJournal(t.Journal)
	if err != nil {
		return err
	}
	client := clients[t.Client]
	if client == nil {
		return fmt.Errorf("there is no client %q", t.Client)
	}
	var working sync.WaitGroup
	leave := func() {}
	orders := bufio.NewScanner(os.Stdin)
	for orders.Scan() {
		switch order := orders.Text(); order {
		case orderJoin:
			ctx, cancel := context.WithCancel(context.Background())
			leave = func() { cancel(); working.Wait() }
			j.note(begun, 0)
			working.Go(func() {
				if err := client(ctx, &t, j.note); err != nil && ctx.Err() == nil {
					fmt.Fprintf(os.Stderr, "%s %s: %v\n", t.Client, t.Name, err)
					os.Exit(1) // the parent process notices the exit
				}
			})
			fmt.Println("joining")
		case orderLeave:
			j.note(leaving, 0)
			leave()
			j.note(left, 0)
			fmt.Println("left")
		case orderCPU:
			fmt.Println(cpuSeconds())
		default:
			return fmt.Errorf("there is no order %q", order)
		}
	}
	return orders.Err()
}

func cpuSeconds() float64 {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // cannot fail for this process
	return float64(u.Utime.Nano()+u.Stime.Nano()) / 1e9
}

func splitAddresses(s string) []string { return strings.Split(s, ",") }
