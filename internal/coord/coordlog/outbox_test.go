package coordlog

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func takeSeqs(o *Outbox) (seqs []uint64, generation int) {
	items, generation := o.Take(MaxAppendRecords)
	for _, item := range items {
		seqs = append(seqs, item.Seq)
	}
	return seqs, generation
}

func TestOutboxReplacesOnlyUnsentPlainHeartbeats(t *testing.T) {
	o := NewOutbox()
	o.Add(&lease.Record{Seq: 1, Kind: lease.KindHeartbeat}, nil)
	o.Take(1)
	o.Add(&lease.Record{Seq: 2, Kind: lease.KindHeartbeat}, nil)
	o.Add(&lease.Record{Seq: 3, Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Announces: true}}, nil)
	o.Add(&lease.Record{Seq: 4, Kind: lease.KindHeartbeat}, nil)
	o.Add(&lease.Record{Seq: 5, Kind: lease.KindClaim}, nil)
	seqs, _ := takeSeqs(o)
	assert.Equal(t, []uint64{1, 3, 4, 5}, seqs)
}

func TestOutboxSendsALargeRecordAlone(t *testing.T) {
	o := NewOutbox()
	o.Add(&lease.Record{Seq: 1}, make([]byte, maxAppendBytes+1))
	o.Add(&lease.Record{Seq: 2}, []byte{0})
	for _, want := range []uint64{1, 2} {
		seqs, generation := takeSeqs(o)
		assert.Equal(t, []uint64{want}, seqs)
		assert.True(t, o.Done(1, generation))
	}
}

func TestOutboxIgnoresAcknowledgementsFromBeforeReset(t *testing.T) {
	o := NewOutbox()
	o.Add(&lease.Record{Seq: 7}, nil)
	_, generation := o.Take(1)
	o.Reset()
	o.Add(&lease.Record{Seq: 1}, nil)
	assert.False(t, o.Done(1, generation))
	assert.Equal(t, 1, o.Len())
}
