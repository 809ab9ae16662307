package kafka

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	firstStableOffsetFetch = 7  // has RequireStable; Kafka 2.5
	firstMetadataWithIDs   = 10 // Kafka 2.8
	firstFetchOfKafka39    = 17

	hintTransactions = "exactly-once processing needs Kafka 3.9.1 or later, or a broker with the same features"
)

var errMayMixTransactions = errors.New("the broker's request versions are those of Kafka before 3.9, which can apply " +
	"the end of one transaction to the offsets of the next (KAFKA-17507); outputs can then be lost or repeated, " +
	"so upgrade to Kafka 3.9.1 or later")

// CheckTransactions asks one broker for its request versions. It returns ErrUnsupportedVersion if the
// broker lacks transactions, stable offset fetches or topic IDs.
//
// It returns a warning if the broker seems to have KAFKA-17507. Brokers do not reveal their release,
// so Kafka 3.9.0 gets no warning, and another implementation may get one that does not apply.
func (c *Client) CheckTransactions(ctx context.Context) (warning, err error) {
	ctx, done := c.beginCall(ctx)
	defer done()
	resp, err := c.sendToAny(ctx, kmsg.NewPtrApiVersionsRequest(), 0, 0)
	if err == nil {
		err = brokerError(resp.(*kmsg.ApiVersionsResponse).ErrorCode, nil)
	}
	if err != nil {
		return nil, c.endedOr(ctx, fmt.Errorf("check support for transactions: %w", err))
	}
	newest := map[kmsg.Key]int16{}
	for _, k := range resp.(*kmsg.ApiVersionsResponse).ApiKeys {
		newest[kmsg.Key(k.ApiKey)] = k.MaxVersion
	}
	for _, needed := range []struct {
		feature string
		key     kmsg.Key
		version int16
	}{
		{"transactions", kmsg.InitProducerID, 0},
		{"transactions", kmsg.AddPartitionsToTxn, 0},
		{"transactions", kmsg.AddOffsetsToTxn, 0},
		{"transactions", kmsg.TxnOffsetCommit, 2},
		{"transactions", kmsg.EndTxn, 0},
		{"stable offset fetches", kmsg.OffsetFetch, firstStableOffsetFetch},
		{"topic IDs", kmsg.Metadata, firstMetadataWithIDs},
	} {
		switch version, ok := newest[needed.key]; {
		case !ok || version < 0:
			return nil, fmt.Errorf("%s (%s): %w: %s", needed.feature, needed.key.Name(), missingRequestError{}, hintTransactions)
		case version < needed.version:
			return nil, fmt.Errorf("%s (%s v%d): %w: %s", needed.feature, needed.key.Name(), needed.version, ErrUnsupportedVersion, hintTransactions)
		}
	}
	if newest[kmsg.Fetch] < firstFetchOfKafka39 {
		warning = errMayMixTransactions
	}
	return warning, nil
}
