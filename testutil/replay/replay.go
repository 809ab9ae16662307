// Package replay checks the coordination topic after a test or demo, as "marshal verify" does. It
// reads a group's records, rebuilds the world state from them, and reports protocol violations.
//
// In this package, to replay always means to read the coordination topic in that way. It has
// nothing to do with replaying dead letters.
package replay

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal"
)

// Result is the outcome of replaying a group's records in the coordination topic.
type Result struct {
	// Records is the number of records read. Replayed is the number of those whose effects on the
	// world state are known; see [marshal.LogRecord].
	Records, Replayed int
	// Findings lists the violations.
	Findings []Finding
}

// Finding is a protocol violation in one record of the coordination topic.
type Finding struct {
	Group  string
	Offset int64     // the record's offset
	Time   time.Time // the record's broker timestamp
	Text   string    // a description of the violation
}

// String returns the group, the offset and the description on one line.
func (f Finding) String() string {
	return fmt.Sprintf("log of group %s, offset %d: %s", f.Group, f.Offset, f.Text)
}

// Err returns an error that lists the violations, or nil if there are none. It also returns an
// error if no record was replayed.
func (r Result) Err() error {
	var errs []error
	if r.Replayed == 0 {
		errs = append(errs, fmt.Errorf("none of the %d records was replayed", r.Records))
	}
	for _, f := range r.Findings {
		errs = append(errs, errors.New(f.String()))
	}
	return errors.Join(errs...)
}

// Log replays a group's records from the start of the coordination topic and collects the
// violations. It writes nothing to the cluster. An error from Log means that it could not read the
// topic to the end. Call [Result.Err] to check for violations.
func Log(ctx context.Context, c *marshal.KafkaCluster, group string) (Result, error) {
	var r Result
	for rec, err := range c.Log(ctx, group) {
		if err != nil {
			return r, fmt.Errorf("replay group %s: %w", group, err)
		}
		r.Records++
		if rec.Replayed {
			r.Replayed++
		}
		for _, f := range rec.Findings {
			r.Findings = append(r.Findings, Finding{group, rec.Offset, rec.Time, f})
		}
	}
	return r, nil
}
