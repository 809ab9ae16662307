package testutil

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

func TestKafkaVersionLimitsRequestVersions(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		c := NewCluster(t, WithKafkaVersion("2.4"), WithTopic("t", 1))
		_, err := c.Produce("t", 0, Text("a"))
		require.NoError(t, err)

		resp, err := c.roundTrip(c.Addrs()[0], kmsg.NewPtrApiVersionsRequest())
		require.NoError(t, err)
		newest := map[kmsg.Key]int16{}
		for _, k := range resp.(*kmsg.ApiVersionsResponse).ApiKeys {
			newest[kmsg.Key(k.ApiKey)] = k.MaxVersion
		}
		require.EqualValues(t, 11, newest[kmsg.Fetch])
		require.EqualValues(t, 9, newest[kmsg.Metadata])

		_, err = Start(WithKafkaVersion("latest"))
		require.ErrorContains(t, err, `unknown Kafka version "latest"`)
	})
}
