package problems

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

func TestPartitionErrorsGroupsPartitionsByCause(t *testing.T) {
	var cs PartitionErrors
	require.NoError(t, cs.Err())
	require.NoError(t, cs.Wrap("lag of"))
	cs.Add("orders", 0, nil)
	require.NoError(t, cs.Err())
	missing := fmt.Errorf("%w: grant Read on topic orders", kafka.ErrTopicAuthorization)
	for _, id := range []int32{7, 2, 0, 3, 1, 3} {
		cs.Add("orders", id, &kafka.OffsetError{Of: fmt.Sprintf("orders/%d", id), Err: missing})
	}
	gone := &kafka.BrokerError{Code: 6}
	cs.Add("bills", 2, gone)
	cs.Add("orders", 4, gone)
	assert.EqualError(t, cs.Err(), "bills/2, orders/4: "+gone.Error()+"; orders [0-3,7]: not authorized for the topic: grant Read on topic orders")
	err := cs.Wrap("marshal: lag of")
	assert.ErrorContains(t, err, "marshal: lag of bills/2")
	require.ErrorIs(t, err, kafka.ErrAuthorization)
	var b *kafka.BrokerError
	require.ErrorAs(t, err, &b)
	assert.EqualValues(t, 6, b.Code)
}

func TestPartitionErrorsStaysShortForManyPartitions(t *testing.T) {
	texts := map[string]bool{}
	for range 5 {
		var cs PartitionErrors
		for id := range int32(10_000) {
			cs.Add("t", 2*id, errors.New("one"))
		}
		last := errors.New("the last")
		for i := range 30 {
			cs.Add("u", int32(i+10), fmt.Errorf("cause %d", i))
		}
		cs.Add("z", 0, last)
		err := cs.Err()
		require.ErrorIs(t, err, last, "errors.Is must find a cause that the text omits")
		assert.Contains(t, err.Error(), "and 9950 more]: one")
		assert.True(t, strings.HasSuffix(err.Error(), "u/18: cause 8; and 22 other causes"), err.Error())
		assert.Less(t, len(err.Error()), 1000)
		texts[err.Error()] = true
	}
	assert.Len(t, texts, 1, "the text must be the same every time")
}
