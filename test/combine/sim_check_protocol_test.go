package combine

import (
	"fmt"
	"strings"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// This file passes the simulation's calls and coordination records to the checkers that the protocol's
// other tests use.

// checkOwnership checks that each partition had one owner at a time, and that its tokens only grew.
// The first and the last call of each claim are enough to show an overlap.
func (s *simulation) checkOwnership() {
	s.mu.Lock()
	defer s.mu.Unlock()
	type claim struct {
		place
		worker *worker
		token  int64
	}
	logs := make([]testutil.ProcessLog, len(s.workers))
	for i, w := range s.workers {
		logs[i] = testutil.ProcessLog{Process: w.name, Client: w.clientID}
	}
	lastCall := map[claim]testutil.Handout{}
	for _, c := range s.calls {
		for _, part := range c.parts {
			at := c.began.UnixNano()
			handout := testutil.Handout{Place: part.place, Before: at, After: at, Token: part.token}
			key := claim{part.place, c.worker, part.token}
			if _, known := lastCall[key]; !known {
				logs[c.worker.number].Handouts = append(logs[c.worker.number].Handouts, handout)
			}
			lastCall[key] = handout
		}
	}
	for key, handout := range lastCall {
		logs[key.worker.number].Handouts = append(logs[key.worker.number].Handouts, handout)
	}
	// Recreated allows an offset to be delivered twice under one token, as it is with retries.
	if err := testutil.Linearize(testutil.Evidence{Logs: logs, Recreated: true}).Err(); err != nil {
		s.violate("one owner", err.Error())
	}
}

// checkCoordinationTopic audits every record, as `marshal verify` does.
func (s *simulation) checkCoordinationTopic(operator *marshal.KafkaCluster) {
	problems := s.broker.Audit(func(_ string, report func(where, finding string)) error {
		for record, err := range operator.Log(bg, "g") {
			if err != nil {
				return err
			}
			for _, finding := range record.Findings {
				report(fmt.Sprintf("offset %d (%s)", record.Offset, record.Text), finding)
			}
		}
		return nil
	})
	if len(problems) > 0 {
		s.locked(func() { s.violate("protocol", strings.Join(problems, "; ")) })
	}
}
