package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/avro"
	"github.com/twmb/franz-go/pkg/sr"

	"github.com/kafka-marshal/marshal"
)

// orderSchema is the schema that this worker reads. Producers may write any that is compatible with it.
var orderSchema = avro.MustParse(`{"type": "record", "name": "Order", "fields": [
	{"name": "id", "type": "long"},
	{"name": "quantity", "type": "long", "default": 1}
]}`)

type order struct {
	ID       int64 `avro:"id"`
	Quantity int64 `avro:"quantity"`
}

// consume passes each order to save until ctx ends.
func consume(ctx context.Context, m *marshal.Marshaler, registryURL string, save func(context.Context, order) error) error {
	registry, err := sr.NewClient(sr.URLs(registryURL))
	if err != nil {
		return err
	}
	c, err := m.NewConsumer([]string{"orders"}, marshal.ConsumerOptions{
		DrainTimeout: 35 * time.Second, // above Timeout, so that running handlers can finish
	})
	if err != nil {
		return err
	}
	d := &decoder{registry: registry, schemas: map[int]*avro.Schema{}}
	handle := func(ctx context.Context, msg *marshal.Message) error {
		o, err := d.decode(ctx, msg.Value)
		if err != nil {
			return err
		}
		return save(ctx, o)
	}
	return c.Run(ctx, handle, marshal.RunOptions{
		Timeout:         30 * time.Second,
		MaxOutage:       time.Hour,
		DeadLetterTopic: "orders.dlq",
	})
}

// decoder decodes orders, and remembers the schemas that it has fetched.
type decoder struct {
	registry *sr.Client
	mu       sync.Mutex
	schemas  map[int]*avro.Schema
}

// decode reads a value in the registry's format: a zero byte, a schema ID and the Avro data.
func (d *decoder) decode(ctx context.Context, value []byte) (order, error) {
	var header sr.ConfluentHeader
	id, data, err := header.DecodeID(value)
	if err != nil {
		return order{}, marshal.Permanent(err)
	}
	schema, err := d.schema(ctx, id)
	if err != nil {
		return order{}, fmt.Errorf("schema %d: %w", id, err)
	}
	var o order
	if _, err := schema.Decode(data, &o); err != nil {
		return order{}, marshal.Permanent(err)
	}
	return o, nil
}

// schema returns a schema that reads data written with the given ID as an order.
func (d *decoder) schema(ctx context.Context, id int) (*avro.Schema, error) {
	d.mu.Lock()
	schema := d.schemas[id]
	d.mu.Unlock()
	if schema != nil {
		return schema, nil
	}

	// A failure to fetch or parse the schema is retried, because the registry may be at fault.
	stored, err := d.registry.SchemaByID(ctx, id)
	if err != nil {
		return nil, err
	}
	written, err := avro.Parse(stored.Schema)
	if err != nil {
		return nil, err
	}
	schema, err = avro.Resolve(written, orderSchema)
	if err != nil {
		return nil, marshal.Permanent(err) // the message is not an order that this worker can read
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	d.schemas[id] = schema
	return schema, nil
}
