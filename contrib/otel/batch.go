package marshalotel

import (
	"context"
	"slices"
	"strconv"

	"go.opentelemetry.io/otel/attribute"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/kafka-marshal/marshal"
)

// TraceBatch is [Trace] for [marshal.Consumer.RunBatch]. A batch has many producers, so its span starts
// a new trace and links to the span in each message's headers. The SDK keeps 128 links by default.
//
// The span has the number of messages, and their topic and partition if all have the same. Its name is
// "process" if the topics differ. Each link has the topic, partition and offset of its message.
func TraceBatch(consumer *marshal.Consumer, next marshal.BatchHandler, options ...Option) marshal.BatchHandler {
	if next == nil {
		return nil // for RunBatch to reject
	}
	c := newConfig(options)
	tracer := c.provider.Tracer(scope, trace.WithSchemaURL(semconv.SchemaURL))
	common := trace.WithAttributes(consumerAttributes(consumer)...)
	return func(ctx context.Context, ms []*marshal.Message) (err error) {
		name, attributes := describeBatch(ms)
		ctx, span := tracer.Start(ctx, name, trace.WithNewRoot(), trace.WithSpanKind(trace.SpanKindConsumer), trace.WithLinks(c.batchLinks(ctx, ms)...),
			common, trace.WithAttributes(attributes...), trace.WithAttributes(attemptKey.Int(marshal.Attempt(ctx))))
		returned := false
		defer func() { endSpan(span, returned) }()
		if err = next(ctx, ms); span.IsRecording() && leavesUnfinished(err) {
			c.recordResult(span, err, onlyPostpones(err))
		}
		returned = true
		return err
	}
}

// describeBatch returns the name of a batch's span, and what its messages have in common.
func describeBatch(ms []*marshal.Message) (name string, attributes []attribute.KeyValue) {
	attributes = append(attributes, semconv.MessagingBatchMessageCount(len(ms)))
	if len(ms) == 0 || slices.ContainsFunc(ms, func(m *marshal.Message) bool { return m.Topic != ms[0].Topic }) {
		return "process", attributes
	}
	attributes = append(attributes, semconv.MessagingDestinationName(ms[0].Topic))
	if !slices.ContainsFunc(ms, func(m *marshal.Message) bool { return m.Partition != ms[0].Partition }) {
		attributes = append(attributes, semconv.MessagingDestinationPartitionID(strconv.Itoa(int(ms[0].Partition))))
	}
	return "process " + ms[0].Topic, attributes
}

// batchLinks returns links to the producers' spans, and to the span of ctx.
func (c *config) batchLinks(ctx context.Context, ms []*marshal.Message) (links []trace.Link) {
	for _, m := range ms {
		if len(m.Headers) == 0 {
			continue
		}
		if producer := trace.SpanContextFromContext(c.propagator.Extract(context.Background(), headers{m})); producer.IsValid() {
			links = append(links, trace.Link{SpanContext: producer, Attributes: []attribute.KeyValue{
				semconv.MessagingDestinationName(m.Topic), semconv.MessagingDestinationPartitionID(strconv.Itoa(int(m.Partition))),
				semconv.MessagingKafkaOffsetKey.Int64(m.Offset),
			}})
		}
	}
	if ambient := trace.LinkFromContext(ctx); ambient.SpanContext.IsValid() {
		links = append(links, ambient)
	}
	return links
}

// onlyPostpones reports whether an error postpones the batch or some of its messages, and fails none.
func onlyPostpones(err error) bool {
	named, ok := findBatchErrors(err)
	if !ok {
		return isPostponed(err)
	}
	postponed := false
	for _, cause := range named {
		if cause != nil && !isPostponed(cause) {
			return false
		}
		postponed = postponed || cause != nil
	}
	return postponed
}

// findBatchErrors returns the BatchErrors that err is or wraps, unless another error is joined with it.
func findBatchErrors(err error) (marshal.BatchErrors, bool) {
	for {
		switch e := err.(type) {
		case marshal.BatchErrors:
			return e, true
		case interface{ Unwrap() error }:
			err = e.Unwrap()
		case interface{ Unwrap() []error }:
			if len(e.Unwrap()) != 1 {
				return nil, false
			}
			err = e.Unwrap()[0]
		default:
			return nil, false
		}
	}
}

// leavesUnfinished reports whether RunBatch takes a handler's result to fail or postpone any message.
func leavesUnfinished(err error) bool {
	failed, direct := err.(marshal.BatchErrors)
	for _, cause := range failed {
		if cause != nil {
			return true
		}
	}
	return err != nil && !direct
}
