package marshalotel

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

const (
	traceID     = "11111111111111111111111111111111"
	producerID  = "2222222222222222"
	traceparent = "00-" + traceID + "-" + producerID + "-01"
)

func newRecorder() (*tracetest.SpanRecorder, Option) {
	recorder := tracetest.NewSpanRecorder()
	return recorder, WithTracerProvider(sdk.NewTracerProvider(sdk.WithSpanProcessor(recorder)))
}

func tombstone(parent string) *marshal.Message {
	headers := []*sarama.RecordHeader{{Key: []byte("traceparent"), Value: []byte(parent)}, nil}
	return marshal.NewTestMessage(sarama.ConsumerMessage{Topic: "t", Headers: headers}, 1)
}

func TestEachAttemptContinuesTheProducersTrace(t *testing.T) {
	broker := testutil.NewCluster(t)
	require.NoError(t, broker.CreateTopic("orders", 2, nil))
	_, err := broker.Produce("orders", 1, testutil.Message{Key: []byte("key"), Value: []byte("secret"), Headers: []kmsg.Header{
		{Key: "traceparent", Value: []byte("superseded")}, {Key: "Traceparent", Value: []byte(traceparent)}, {Key: "baggage", Value: []byte("tenant=7")},
	}})
	require.NoError(t, err)
	m, err := marshal.NewMarshaler("a", "billing", broker.Addrs(), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	defer m.Terminate()
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{})
	require.NoError(t, err)

	recorder, provider := newRecorder()
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	var seen []trace.SpanContext
	require.NoError(t, c.Run(ctx, Trace(c, func(ctx context.Context, m *marshal.Message) error {
		seen = append(seen, trace.SpanContextFromContext(ctx))
		assert.Equal(t, "7", baggage.FromContext(ctx).Member("tenant").Value())
		if marshal.Attempt(ctx) == 1 {
			panic(string(m.Value))
		}
		stop()
		return nil
	}, provider), marshal.RunOptions{}))

	spans := recorder.Ended()
	require.Len(t, spans, 2)
	for i, span := range spans {
		assert.Equal(t, "process orders", span.Name())
		assert.Equal(t, trace.SpanKindConsumer, span.SpanKind())
		assert.Equal(t, seen[i], span.SpanContext())
		assert.Equal(t, traceID, span.SpanContext().TraceID().String())
		assert.Equal(t, producerID, span.Parent().SpanID().String())
		require.Len(t, span.Links(), 1)
		assert.Equal(t, span.Parent(), span.Links()[0].SpanContext)
		assert.Empty(t, span.Events())
	}
	assert.Equal(t, sdk.Status{Code: codes.Error}, spans[0].Status())
	assert.Contains(t, spans[0].Attributes(), attribute.String("error.type", "panic"))
	assert.Zero(t, spans[1].Status())
	assert.ElementsMatch(t, []attribute.KeyValue{
		attribute.String("messaging.system", "kafka"),
		attribute.String("messaging.operation.type", "process"),
		attribute.String("messaging.operation.name", "process"),
		attribute.String("messaging.consumer.group.name", "billing"),
		attribute.String("messaging.client.id", "a"),
		attribute.String("messaging.destination.name", "orders"),
		attribute.String("messaging.destination.partition.id", "1"),
		attribute.Int("messaging.kafka.offset", 0),
		attribute.Int("messaging.message.body.size", 6),
		attribute.Int("marshal.attempt", 2),
	}, spans[1].Attributes())
}

func TestMessageWithoutAUsableHeaderStartsATrace(t *testing.T) {
	recorder, provider := newRecorder()
	ctx, ambient := sdk.NewTracerProvider().Tracer("").Start(t.Context(), "main")
	succeed := func(context.Context, *marshal.Message) error { return nil }
	require.NoError(t, Trace(nil, succeed, provider)(ctx, tombstone("\xff")))
	require.NoError(t, Trace(nil, succeed, provider, WithPropagator(propagation.Baggage{}))(ctx, tombstone(traceparent)))
	require.Len(t, recorder.Ended(), 2)
	for _, span := range recorder.Ended() {
		assert.False(t, span.Parent().IsValid())
		assert.Equal(t, ambient.SpanContext(), span.Links()[0].SpanContext)
		assert.Contains(t, span.Attributes(), attribute.Bool("messaging.kafka.message.tombstone", true))
	}
}

func TestErrorTextIsRecordedOnlyOnRequest(t *testing.T) {
	_, cause := strconv.Atoi("secret")
	err := marshal.Permanent(fmt.Errorf("\xff: %w", cause))
	fail := func(context.Context, *marshal.Message) error { return err }
	recorder, provider := newRecorder()
	assert.Same(t, err, Trace(nil, fail, provider)(t.Context(), tombstone(traceparent)))
	assert.Same(t, err, Trace(nil, fail, provider, WithErrorText())(t.Context(), tombstone(traceparent)))
	spans := recorder.Ended()
	assert.Equal(t, sdk.Status{Code: codes.Error}, spans[0].Status())
	assert.Contains(t, spans[0].Attributes(), attribute.String("error.type", "*strconv.NumError"))
	assert.Equal(t, "\uFFFD: "+cause.Error(), spans[1].Status().Description)
}

func TestUnsampledCallAllocatesLittleMoreThanItsSpan(t *testing.T) {
	provider := sdk.NewTracerProvider(sdk.WithSampler(sdk.NeverSample()))
	tracer, m := provider.Tracer("test"), tombstone("")
	bare := testing.AllocsPerRun(100, func() {
		_, span := tracer.Start(t.Context(), "process "+m.Topic, trace.WithAttributes(attemptKey.Int(1)))
		span.End()
	})
	handler := Trace(nil, func(context.Context, *marshal.Message) error { return nil }, WithTracerProvider(provider))
	assert.LessOrEqual(t, testing.AllocsPerRun(100, func() { _ = handler(t.Context(), m) }), bare+2)
}
