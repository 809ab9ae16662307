// Package marshalotel traces the handler of [marshal.Consumer.Run] with OpenTelemetry:
//
//	func runTraced(ctx context.Context, c *marshal.Consumer, handler marshal.Handler) error {
//		return c.Run(ctx, marshalotel.Trace(c, handler), marshal.RunOptions{})
//	}
//
// [TraceBatch] does the same for [marshal.Consumer.RunBatch].
package marshalotel

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/kafka-marshal/marshal"
)

const (
	scope        = "github.com/kafka-marshal/marshal/contrib/otel"
	attemptKey   = attribute.Key("marshal.attempt")
	postponedKey = attribute.Key("marshal.postponed")
)

// An Option configures [Trace] or [TraceBatch].
type Option func(*config)

type config struct {
	provider   trace.TracerProvider
	propagator propagation.TextMapPropagator
	errorText  bool
}

// WithTracerProvider sets where spans go. Defaults to the global provider.
func WithTracerProvider(p trace.TracerProvider) Option { return func(c *config) { c.provider = p } }

// WithPropagator sets the format of the headers. Defaults to the global propagator or, if none is
// set when Trace is called, to W3C Trace Context and Baggage.
func WithPropagator(p propagation.TextMapPropagator) Option {
	return func(c *config) { c.propagator = p }
}

// WithErrorText records the text of a handler's error. By default a span has only its type,
// because errors often quote the message.
func WithErrorText() Option { return func(c *config) { c.errorText = true } }

func newConfig(options []Option) config {
	var c config
	for _, option := range options {
		option(&c)
	}
	if c.provider == nil {
		c.provider = otel.GetTracerProvider()
	}
	if c.propagator == nil {
		c.propagator = otel.GetTextMapPropagator()
		if len(c.propagator.Fields()) == 0 { // it stays in the list, in case it is set later
			c.propagator = propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{}, c.propagator)
		}
	}
	return c
}

// Trace returns a handler that runs each call of next in a consumer span named "process TOPIC".
// The span is a child of the producer's span in the message's headers, and links to it. Without
// one it starts a new trace, even if Run's context has a span. Errors and panics pass through.
//
// Spans have the attributes of the messaging semantic conventions, except the message's key, and
// marshal.attempt. consumer supplies the group and client ID; it may be nil in a test.
// The result of marshal.Postpone is no error, and sets the attribute marshal.postponed.
//
// Even a span that is not sampled costs a few microseconds, which is several times what Run spends on a quick call.
func Trace(consumer *marshal.Consumer, next marshal.Handler, options ...Option) marshal.Handler {
	if next == nil {
		return nil // for Run to reject
	}
	c := newConfig(options)
	tracer := c.provider.Tracer(scope, trace.WithSchemaURL(semconv.SchemaURL))
	common, kind := consumerAttributes(consumer), trace.WithSpanKind(trace.SpanKindConsumer)
	return func(ctx context.Context, m *marshal.Message) (err error) {
		// Each option, and each copy of ctx, costs allocations even if the span is not sampled.
		start := append(make([]trace.SpanStartOption, 0, 3), kind, trace.WithAttributes(withMessageAttributes(ctx, common, m)...))
		ambient := trace.LinkFromContext(ctx)
		if !ambient.SpanContext.Equal(trace.SpanContext{}) {
			ctx = trace.ContextWithSpanContext(ctx, trace.SpanContext{})
		}
		ctx = c.propagator.Extract(ctx, headers{m})
		if links := validLinks(trace.LinkFromContext(ctx), ambient); len(links) > 0 {
			start = append(start, trace.WithLinks(links...))
		}
		ctx, span := tracer.Start(ctx, "process "+m.Topic, start...)
		returned := false
		defer func() { endSpan(span, returned) }()
		if err = next(ctx, m); err != nil && span.IsRecording() {
			c.recordResult(span, err, isPostponed(err))
		}
		returned = true
		return err
	}
}

func validLinks(all ...trace.Link) (valid []trace.Link) {
	for _, l := range all {
		if l.SpanContext.IsValid() {
			valid = append(valid, l)
		}
	}
	return valid
}

// endSpan ends the span of a call. If End itself were deferred, the SDK would record a panic's value.
func endSpan(span trace.Span, returned bool) {
	if !returned {
		span.SetAttributes(semconv.ErrorTypeKey.String("panic"))
		span.SetStatus(codes.Error, "")
	}
	span.End()
}

// isPostponed is marshal.IsPostponed, which the version of Marshal in go.mod lacks.
func isPostponed(err error) bool {
	_, postponed := errors.AsType[interface {
		error
		MarshalPostponed()
	}](err)
	_, retryAfter := marshal.IsRetryAfter(err)
	_, unavailable := marshal.IsUnavailable(err)
	return postponed && !retryAfter && !unavailable && !marshal.IsPermanent(err)
}

// recordResult records the error of a call. It is no failure if the call has only postponed messages.
func (c *config) recordResult(span trace.Span, err error, postponed bool) {
	if postponed {
		span.SetAttributes(postponedKey.Bool(true))
		return
	}
	text := ""
	if c.errorText {
		text = validText(err.Error())
	}
	span.SetStatus(codes.Error, text)
	for marshal.IsPermanent(err) && errors.Unwrap(err) != nil { // the marker's type says nothing
		err = errors.Unwrap(err)
	}
	span.SetAttributes(semconv.ErrorType(err))
}

// validText replaces invalid UTF-8, which makes an OTLP exporter drop the whole batch of spans.
func validText(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }

func consumerAttributes(consumer *marshal.Consumer) []attribute.KeyValue {
	all := []attribute.KeyValue{semconv.MessagingSystemKafka, semconv.MessagingOperationTypeProcess, semconv.MessagingOperationName("process")}
	if consumer != nil {
		m := consumer.Marshaler()
		all = append(all, semconv.MessagingConsumerGroupName(validText(m.GroupID())), semconv.MessagingClientID(validText(m.ClientID())))
	}
	return slices.Clip(all)
}

// withMessageAttributes returns a copy of common with the attributes of m.
func withMessageAttributes(ctx context.Context, common []attribute.KeyValue, m *marshal.Message) []attribute.KeyValue {
	body := semconv.MessagingMessageBodySize(len(m.Value))
	if m.Value == nil {
		body = semconv.MessagingKafkaMessageTombstone(true)
	}
	return slices.Concat(common, []attribute.KeyValue{
		semconv.MessagingDestinationName(m.Topic), semconv.MessagingDestinationPartitionID(strconv.Itoa(int(m.Partition))),
		semconv.MessagingKafkaOffsetKey.Int64(m.Offset), body, attemptKey.Int(marshal.Attempt(ctx)),
	})
}

// headers is a read-only propagation.TextMapCarrier.
type headers struct{ message *marshal.Message }

// Get returns the last header with this key, because a producer that forwards a message appends
// its own. Propagators expect keys to match in any case, as in HTTP.
func (h headers) Get(key string) string {
	for _, header := range slices.Backward(h.message.Headers) {
		if header != nil && strings.EqualFold(string(header.Key), key) {
			return string(header.Value)
		}
	}
	return ""
}

func (h headers) Keys() (keys []string) {
	for _, header := range h.message.Headers {
		if header != nil {
			keys = append(keys, string(header.Key))
		}
	}
	return keys
}

func (headers) Set(_, _ string) {}
