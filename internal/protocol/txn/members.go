package txn

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// PlainMember returns an alive member that subscribes to one of the topics without ExactlyOnce, and that
// topic. It returns nil if there is none.
func PlainMember(w *lease.World, ext *extension.State, topics func(string) bool) (*lease.Instance, string) {
	for in := range w.Instances() {
		for i, interest := range in.Interests {
			if ext.Options(in.ID, i)&lease.ExactlyOnce != 0 {
				continue
			}
			if at := slices.IndexFunc(interest.Topics, func(t lease.TopicInterest) bool { return topics(t.Topic) }); at >= 0 {
				return in, interest.Topics[at].Topic
			}
		}
	}
	return nil, ""
}

// Topics returns the topics to which some member subscribes with ExactlyOnce.
func Topics(w *lease.World, ext *extension.State) map[string]bool {
	topics := map[string]bool{}
	for in := range w.Instances() {
		for i, interest := range in.Interests {
			if ext.Options(in.ID, i)&lease.ExactlyOnce == 0 {
				continue
			}
			for _, t := range interest.Topics {
				topics[t.Topic] = true
			}
		}
	}
	return topics
}
