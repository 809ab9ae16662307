package groupoffsets

import (
	"context"

	"github.com/kafka-marshal/marshal/internal/consume/offsetrules"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

// LatestToken returns the largest fencing token among the offsets that Marshal has committed to Kafka for a
// group. It is 0 only if there are no such offsets.
func LatestToken(ctx context.Context, client *kafka.Client, group string) (token int64, err error) {
	offsets, err := client.FetchAllOffsets(ctx, group)
	for _, o := range offsets {
		if offsetrules.OriginOf(o.Offset, o.Metadata, o.TopicID, "") == offsetrules.Own {
			token = max(token, offsetrules.TokenOf(o.Metadata), 1) // the Seek of a free partition has no token
		}
	}
	return token, err
}
