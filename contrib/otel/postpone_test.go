package marshalotel

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"

	"github.com/kafka-marshal/marshal"
)

func TestPostponedCallIsNotASpanError(t *testing.T) {
	m, other := tombstone(""), tombstone("")
	later, bad := marshal.Postpone(time.Hour), errors.New("bad row")
	for name, c := range map[string]struct {
		err       error
		postponed bool
	}{
		"plain":                                {later, true},
		"wrapped":                              {fmt.Errorf("not yet: %w", later), true},
		"joined":                               {errors.Join(bad, later), true},
		"in Permanent":                         {marshal.Permanent(later), false},
		"in RetryAfter":                        {marshal.RetryAfter(later, 0), false},
		"joined with Unavailable":              {errors.Join(later, marshal.Unavailable(bad, 0)), false},
		"in BatchErrors":                       {marshal.BatchErrors{m: later, other: nil}, true},
		"in wrapped BatchErrors":               {errors.Join(fmt.Errorf("insert: %w", marshal.BatchErrors{m: later})), true},
		"in BatchErrors beside a failure":      {marshal.BatchErrors{m: later, other: bad}, false},
		"in BatchErrors joined with a failure": {errors.Join(marshal.BatchErrors{m: later}, bad), false},
	} {
		recorder, provider := newRecorder()
		err := TraceBatch(nil, func(context.Context, []*marshal.Message) error { return c.err }, provider)(t.Context(), []*marshal.Message{m, other})
		assert.Equal(t, c.err, err, name)
		if _, named := errors.AsType[marshal.BatchErrors](c.err); !named {
			assert.Equal(t, c.err, Trace(nil, func(context.Context, *marshal.Message) error { return c.err }, provider)(t.Context(), m), name)
			_, postponed := marshal.IsPostponed(c.err)
			assert.Equal(t, c.postponed, postponed, name)
		}
		for _, span := range recorder.Ended() {
			assert.Equal(t, c.postponed, span.Status().Code == codes.Unset, name)
			assert.Equal(t, c.postponed, slices.Contains(span.Attributes(), attribute.Bool("marshal.postponed", true)), name)
			assert.Equal(t, !c.postponed, slices.ContainsFunc(span.Attributes(), func(a attribute.KeyValue) bool { return a.Key == "error.type" }), name)
		}
	}
}
