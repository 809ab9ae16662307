package testutil

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A quirk is one way in which RespondUnusually changes a response. Workers rarely send these requests,
// so a short run of testutil/unusual does not exercise their quirks. A quirk must change every version
// of the response, although the versions keep their results in different fields.
func TestUnusualResponsesToRareRequestsWorkInEveryProtocolVersion(t *testing.T) {
	for _, sample := range []kmsg.Response{
		&kmsg.FindCoordinatorResponse{Host: "h", Coordinators: []kmsg.FindCoordinatorResponseCoordinator{{Key: "g", Host: "h"}}},
		&kmsg.OffsetFetchResponse{
			Topics: []kmsg.OffsetFetchResponseTopic{{Topic: "t", Partitions: []kmsg.OffsetFetchResponseTopicPartition{{Offset: 7}}}},
			Groups: []kmsg.OffsetFetchResponseGroup{{Group: "g", Topics: []kmsg.OffsetFetchResponseGroupTopic{
				{Topic: "t", Partitions: []kmsg.OffsetFetchResponseGroupTopicPartition{{Offset: 7}}},
			}}},
		},
		&kmsg.DescribeGroupsResponse{Groups: []kmsg.DescribeGroupsResponseGroup{{Group: "g", State: "Stable"}}},
		&kmsg.ConsumerGroupDescribeResponse{Groups: []kmsg.ConsumerGroupDescribeResponseGroup{{Group: "g", State: "Stable"}}},
		&kmsg.CreateTopicsResponse{Topics: []kmsg.CreateTopicsResponseTopic{{Topic: "t"}}},
	} {
		key := kmsg.Key(sample.Key())
		require.NotEmpty(t, quirks[key], key.Name())
		for version := range sample.MaxVersion() + 1 {
			sample.SetVersion(version)
			usual := sample.AppendTo(nil)
			for _, q := range quirks[key] {
				response := key.Response()
				response.SetVersion(version)
				require.NoError(t, response.ReadFrom(usual))
				q.apply(rand.New(rand.NewPCG(1, 2)), response)
				assert.NotEqual(t, usual, response.AppendTo(nil), "%s v%d: %s", key.Name(), version, q.name)
			}
		}
	}
}
