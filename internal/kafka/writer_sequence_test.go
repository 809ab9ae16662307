package kafka

import (
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// writeTimedOutBatch writes "first", and then a, b and c in a batch that times out. appended says
// whether the broker stores that batch anyway. It returns the Writer and the records of the batch.
func writeTimedOutBatch(t *testing.T, appended bool) (*Writer, []Record) {
	k := newCluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
	w := dial(t, nil, k.ListenAddrs()...).NewWriter()
	writeAll(t, w, Record{Topic: "t", Value: []byte("first")})
	if appended {
		k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.RequestTimedOut, Count: 1}) // kfake appends it
	} else {
		var sent atomic.Int32
		control(k, kmsg.Produce, func(req kmsg.Request) kmsg.Response {
			if sent.Add(1) > 1 {
				return nil
			}
			return produceResponse(req, kerr.RequestTimedOut.Code)
		})
	}
	var records []Record
	for i, value := range []string{"a", "b", "c"} {
		records = append(records, Record{Topic: "t", Value: []byte(value), Origin: &testOrigin{key: uint64(i)}})
	}
	w.Write(t.Context(), records)
	for _, r := range records {
		require.Error(t, r.Err)
		require.NotNil(t, r.Receipt)
	}
	time.Sleep(maxWriterBackoff)
	return w, records
}

func TestWriterNeitherDuplicatesNorLosesRecordsAfterATimeout(t *testing.T) {
	for name, c := range map[string]struct {
		appended bool
		dropped  int // how many of the first records are dropped
		want     []string
	}{
		"appended":                     {true, 0, []string{"1 =a", "2 =b", "3 =c", "4 =x", "5 =y", "6 =z"}},
		"not appended":                 {false, 0, []string{"1 =a", "2 =b", "3 =c", "4 =x", "5 =y", "6 =z"}},
		"appended, partly dropped":     {true, 1, []string{"1 =a", "2 =b", "3 =c", "4 =x", "5 =y", "6 =z"}},
		"not appended, partly dropped": {false, 1, []string{"1 =b", "2 =c", "3 =x", "4 =y", "5 =z"}},
		"appended, all dropped":        {true, 3, []string{"1 =a", "2 =b", "3 =c", "4 =x", "5 =y", "6 =z"}},
		"not appended, all dropped":    {false, 3, []string{"1 =x", "2 =y", "3 =z"}},
	} {
		simulateSubtest(t, name, func(t *testing.T) {
			w, records := writeTimedOutBatch(t, c.appended)
			for _, r := range records[:c.dropped] {
				r.Origin.(*testOrigin).dropped.Store(true)
			}
			// The same number of other records is written first. If they reused the batch's sequence
			// numbers, the broker would take them for duplicates.
			writeAll(t, w, Record{Topic: "t", Value: []byte("x")}, Record{Topic: "t", Value: []byte("y")}, Record{Topic: "t", Value: []byte("z")})
			writeAll(t, w, records[c.dropped:]...)
			assert.Equal(t, c.want, read(t, w.client, "t", 0)[1:])
		})
	}
}

func TestSequenceNumbersWrapAround(t *testing.T) {
	s := sequence{next: math.MaxInt32 - 1}
	s.advance(1)
	assert.EqualValues(t, math.MaxInt32, s.next)
	s.advance(2)
	assert.EqualValues(t, 1, s.next)
}
