package marshalotel_test

import (
	"context"
	"log"

	"go.opentelemetry.io/otel/trace"

	"github.com/kafka-marshal/marshal"
	marshalotel "github.com/kafka-marshal/marshal/contrib/otel"
)

var consumer *marshal.Consumer

// runTraced is Run with a span for each attempt.
func runTraced(ctx context.Context, c *marshal.Consumer, handler marshal.Handler, options marshal.RunOptions) error {
	return c.Run(ctx, marshalotel.Trace(c, handler), options)
}

func ExampleTrace() {
	handler := func(ctx context.Context, m *marshal.Message) error {
		log.Printf("offset %d is part of trace %s", m.Offset, trace.SpanContextFromContext(ctx).TraceID())
		return nil
	}
	if err := runTraced(context.Background(), consumer, handler, marshal.RunOptions{}); err != nil {
		log.Fatal(err)
	}
}
