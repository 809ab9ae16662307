package combine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/testutil"
)

// A transaction commits, and its EndTxn response is lost. Its checkpoint is then deleted with the input topic,
// which brokers other than the coordinator still describe and serve.
func TestACheckpointDeletedWithItsTopicRepeatsNoOutput(t *testing.T) {
	for name, meanwhile := range map[string]func(*fixture, *process){
		"the owner asks for the outcome": func(*fixture, *process) {},
		"the next owner loads it": func(s *fixture, owner *process) {
			owner.kill()
			s.start("b", s.perMessage(copyTo("out")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withGateway(t, 1, true, func(t *testing.T, s *fixture) {
				owner := s.start("a", s.perMessage(copyTo("out")))
				s.putKeys("first")
				s.awaitCommit(1, time.Minute)

				s.k.Faults().Add(testutil.Fault{Do: testutil.LoseAnswers, Keys: []kmsg.Key{kmsg.EndTxn}, Count: 1})
				s.putKeys("second")
				time.Sleep(500 * ms)
				require.Equal(t, []string{"first", "second"}, s.keysIn("out"))
				end := s.gateway.deleteEarly("t")
				meanwhile(s, owner)
				time.Sleep(time.Minute)

				must(t, s.k.RecreateTopic("t", 1, nil))
				end()
				s.putKeys("third")
				time.Sleep(time.Minute)
				assert.Equal(t, []string{"first", "second", "third"}, s.keysIn("out"))
			}, testutil.WithBrokers(3))
		})
	}
}
