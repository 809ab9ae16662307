package testenv

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestMain(m *testing.M) { testutil.VerifyNoLeaks(m) }

func TestFaultInjectedForAllClientsSparesTheTestBrokersOwnHelpers(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		b := NewBroker(t, testutil.WithTopic("t", 1))
		b.Faults().Add(testutil.Fault{Client: "*", Do: testutil.Freeze})
		b.AddPartitions("t", 2)
		_, err := b.Produce("t", 1, testutil.Text("a"))
		assert.NoError(t, err)
	})
}
