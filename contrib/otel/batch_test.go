package marshalotel

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/kafka-marshal/marshal"
)

func TestTraceBatchLinksToProducerSpans(t *testing.T) {
	recorder, provider := newRecorder()
	var seen trace.SpanContext
	handler := TraceBatch(nil, func(ctx context.Context, ms []*marshal.Message) error {
		seen = trace.SpanContextFromContext(ctx)
		clear(ms)
		return nil
	}, provider)
	ambient := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{3}, SpanID: trace.SpanID{4}})
	traced, other := tombstone(traceparent), tombstone("")
	traced.Partition, traced.Offset, other.Topic = 1, 9, "u"
	ctx := marshal.WithAttempt(trace.ContextWithSpanContext(t.Context(), ambient), 2)
	require.NoError(t, handler(ctx, []*marshal.Message{tombstone("invalid"), traced}))

	span := recorder.Ended()[0]
	assert.Equal(t, "process t", span.Name())
	assert.Equal(t, seen, span.SpanContext())
	assert.False(t, span.Parent().IsValid())
	require.Len(t, span.Links(), 2)
	assert.Equal(t, producerID, span.Links()[0].SpanContext.SpanID().String())
	assert.Contains(t, span.Links()[0].Attributes, attribute.Int("messaging.kafka.offset", 9))
	assert.Equal(t, ambient, span.Links()[1].SpanContext)
	assert.Subset(t, span.Attributes(), []attribute.KeyValue{attribute.Int("messaging.batch.message_count", 2), attribute.Int("marshal.attempt", 2)})
	assert.NotContains(t, span.Attributes(), attribute.String("messaging.destination.partition.id", "0"))

	require.NoError(t, handler(ctx, []*marshal.Message{traced, other}))
	assert.Equal(t, "process", recorder.Ended()[1].Name())
	assert.Nil(t, TraceBatch(nil, nil))
}

func TestTraceBatchFailsSpanOnlyIfRunBatchSeesAFailure(t *testing.T) {
	m := tombstone("")
	for _, c := range []struct {
		err  error
		want codes.Code
	}{
		{marshal.BatchErrors{}, codes.Unset},
		{marshal.BatchErrors{m: nil}, codes.Unset},
		{marshal.BatchErrors{m: errors.New("bad row")}, codes.Error},
		{fmt.Errorf("insert: %w", marshal.BatchErrors{}), codes.Error},
	} {
		recorder, provider := newRecorder()
		err := TraceBatch(nil, func(context.Context, []*marshal.Message) error { return c.err }, provider)(t.Context(), []*marshal.Message{m})
		assert.Equal(t, c.err, err)
		assert.Equal(t, c.want, recorder.Ended()[0].Status().Code, "%v", c.err)
	}
}
