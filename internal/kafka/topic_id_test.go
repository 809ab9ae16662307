package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestCheckTopicIDNeedsEveryRespondingBrokerToAgree(t *testing.T) {
	const agrees, differs, lacks, silent = 0, 1, 2, 3
	for name, test := range map[string]struct {
		brokers []int
		want    string // part of the error
	}{
		"a single broker":        {[]int{agrees}, ""},
		"one of two is silent":   {[]int{silent, agrees}, ""},
		"one of three is silent": {[]int{agrees, silent, agrees}, ""},
		"only one of three":      {[]int{agrees, silent, silent}, "only 1 of 3 brokers"},
		"none responds":          {[]int{silent}, "only 0 of 1 brokers"},
		"one has another ID":     {[]int{agrees, agrees, differs}, "broker 2: unknown topic ID"},
		"one lacks the topic":    {[]int{agrees, lacks, agrees}, "broker 1: "},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			k := newCluster(t, kfake.NumBrokers(len(test.brokers)), kfake.SeedTopics(1, "t"))
			c := dial(t, nil, k.ListenAddrs()...)
			topics, err := c.Topics(within(t, 5*time.Second), "t")
			require.NoError(t, err)
			k.ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) {
				k.KeepControl()
				resp := req.ResponseKind().(*kmsg.MetadataResponse)
				switch test.brokers[k.CurrentNode()] {
				case agrees:
					return nil, nil, false
				case silent:
					return nil, nil, true
				case differs:
					resp.Topics = []kmsg.MetadataResponseTopic{{
						Topic: new("t"), TopicID: [16]byte{9}, Partitions: make([]kmsg.MetadataResponseTopicPartition, 1),
					}}
				}
				return resp, nil, true
			})
			err = c.CheckTopicID(within(t, 2*IOLimit), "t", topics["t"].ID)
			if test.want == "" {
				assert.NoError(t, err)
			} else {
				assert.ErrorContains(t, err, test.want)
			}
		})
	}
}
