package workers

import (
	"errors"
	"fmt"
	"slices"

	"github.com/kafka-marshal/marshal/testutil"
)

// CheckCoPartitioned checks that each partition number of the given topics had one owner at a time.
// It returns an error if two processes received messages from the same partition number at the same
// time. It also returns an error if one of the topics has no delivery.
//
// A claim counts from the return of its first delivery to the start of the call for its last, so
// that scheduling delays cannot cause a false report. Deliveries during e.Losses are ignored.
func CheckCoPartitioned(e testutil.Evidence, topics ...string) error {
	type claim struct {
		testutil.Place
		process string
		token   int64
		losses  int // how often coordination records were lost before the claim
	}
	periods, seen := map[claim]testutil.Span{}, map[string]bool{}
	for _, log := range e.Logs {
		for _, h := range log.Handouts {
			c, counts := claim{Place: h.Place, process: log.Process, token: h.Token}, slices.Contains(topics, h.Topic)
			for _, loss := range e.Losses {
				if h.Before > loss.To {
					c.losses++
				} else if h.After >= loss.From {
					counts = false
				}
			}
			if p, known := periods[c]; counts && known {
				periods[c] = testutil.Span{From: min(p.From, h.After), To: max(p.To, h.Before)}
			} else if counts {
				periods[c], seen[h.Topic] = testutil.Span{From: h.After, To: h.Before}, true
			}
		}
	}
	if len(seen) < len(topics) {
		return fmt.Errorf("only %d of the topics %v were delivered", len(seen), topics)
	}
	var errs []error
	for a, x := range periods {
		for b, y := range periods {
			if a.process < b.process && a.Partition == b.Partition && x.From < y.To && y.From < x.To {
				errs = append(errs, fmt.Errorf("%s delivered %v while %s delivered %v", a.process, a.Place, b.process, b.Place))
			}
		}
	}
	return errors.Join(errs...)
}
