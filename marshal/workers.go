package main

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/kafka-marshal/marshal/testutil/workers"
)

// launch starts a worker process.
func (s *stage) launch(process, client string) error {
	w := workers.Worker{
		Brokers: s.addresses(), Config: s.sarama, Coordination: s.logTopic,
		Process: process, Client: client, Group: s.group, Topics: []string{s.topic}, Dir: s.dir, TTL: s.ttl,
	}
	w.Options.FastReclaim, w.Options.DrainTimeout = true, s.ttl
	p, err := workers.Start(w)
	if err != nil {
		return err
	}
	s.workers = append(s.workers, p)
	return nil
}

func (s *stage) worker(name string) *workers.Process {
	for _, w := range s.workers {
		if w.Process == name {
			return w
		}
	}
	panic("no worker " + name)
}

// failures finds workers that ended by themselves.
func (s *stage) failures() error {
	var errs []error
	for _, w := range s.workers {
		errs = append(errs, w.Failed())
	}
	return errors.Join(errs...)
}

// lastWarnings returns the latest warning or error in each worker's log, as lines to append to an error.
func (s *stage) lastWarnings() string {
	var all strings.Builder
	for _, w := range s.workers {
		log, _ := os.ReadFile(workers.LogFile(s.dir, w.Process)) // a worker that has not started has none
		var last string
		for line := range strings.Lines(string(log)) {
			if strings.Contains(line, " level=warning ") || strings.Contains(line, " level=error ") {
				last = strings.TrimSpace(line)
			}
		}
		if last != "" {
			fmt.Fprintf(&all, "\n  last warning of %s: %s", w.Process, printable(last))
		}
	}
	return all.String()
}
