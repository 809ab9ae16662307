package coordlog

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

func takeSeqs(o *Outbox) (seqs []uint64, generation int) {
	items, generation := o.Take(MaxAppendRecords)
	for _, item := range items {
		seqs = append(seqs, item.Seq)
	}
	return seqs, generation
}

// writer adds records to an Outbox as a member does, with sequence numbers that start at 1.
type writer struct {
	*Outbox
	seq uint64
}

func (w *writer) add(a member.Append) {
	w.seq++
	a.Record.Seq = w.seq
	w.Add(&a, nil)
}

// heartbeat adds a heartbeat that consists of the given number of records. If announces is set, the
// last record announces a snapshot.
func (w *writer) heartbeat(parts int, announces bool) {
	for i := range parts {
		r := lease.Record{Kind: lease.KindHeartbeat, Heartbeat: lease.Heartbeat{Announces: announces && i == parts-1}}
		w.add(member.Append{Record: r, Supersedes: i == 0, Continues: i > 0})
	}
}

func (w *writer) queued() []uint64 {
	seqs, _ := takeSeqs(w.Outbox)
	return seqs
}

func TestOutboxReplacesOnlyUnsentHeartbeatsAtTheEndOfTheQueue(t *testing.T) {
	w := writer{Outbox: NewOutbox()}
	w.heartbeat(1, false)
	w.Take(1)
	w.heartbeat(1, false)
	w.heartbeat(1, false)
	w.add(member.Append{Record: lease.Record{Kind: lease.KindClaim}})
	w.heartbeat(1, false)
	assert.Equal(t, []uint64{1, 3, 4, 5}, w.queued())
}

func TestOutboxKeepsEveryPartOfAHeartbeat(t *testing.T) {
	w := writer{Outbox: NewOutbox()}
	w.heartbeat(3, false)
	assert.Equal(t, []uint64{1, 2, 3}, w.queued())
}

func TestOutboxHoldsOneUnsentHeartbeatInAnOutage(t *testing.T) {
	for _, announces := range []bool{false, true} {
		w := writer{Outbox: NewOutbox()}
		for range 100 {
			w.heartbeat(3, announces)
		}
		assert.Equal(t, []uint64{298, 299, 300}, w.queued())
	}
}

func TestOutboxSendsAllPartsToASlowBroker(t *testing.T) {
	w := writer{Outbox: NewOutbox()}
	w.heartbeat(3, false)
	var sent []uint64
	for range 6 {
		items, generation := w.Take(1)
		w.heartbeat(3, false)
		w.Done(1, generation)
		sent = append(sent, items[0].Seq)
	}
	assert.Equal(t, []uint64{1, 2, 3, 10, 11, 12}, sent)
}

func TestOutboxKeepsQueuedHeartbeatsWhenARejectedRecordIsRewritten(t *testing.T) {
	w := writer{Outbox: NewOutbox()}
	substitute := member.Append{Record: lease.Record{Kind: lease.KindHeartbeat}}
	w.heartbeat(2, false)
	_, generation := w.Take(1)
	w.heartbeat(2, false)
	w.Done(1, generation)
	w.add(substitute)
	assert.Equal(t, 4, w.Len())
	w.heartbeat(2, false)
	assert.Equal(t, []uint64{2, 6, 7}, w.queued())
}

func TestOutboxSendsALargeRecordAlone(t *testing.T) {
	o := NewOutbox()
	o.Add(&member.Append{Record: lease.Record{Seq: 1}}, make([]byte, maxAppendBytes+1))
	o.Add(&member.Append{Record: lease.Record{Seq: 2}}, []byte{0})
	for _, want := range []uint64{1, 2} {
		seqs, generation := takeSeqs(o)
		assert.Equal(t, []uint64{want}, seqs)
		assert.True(t, o.Done(1, generation))
	}
}

func TestOutboxIgnoresAcknowledgementsFromBeforeReset(t *testing.T) {
	o := NewOutbox()
	o.Add(&member.Append{Record: lease.Record{Seq: 7}}, nil)
	_, generation := o.Take(1)
	o.Reset()
	o.Add(&member.Append{Record: lease.Record{Seq: 1}}, nil)
	assert.False(t, o.Done(1, generation))
	assert.Equal(t, 1, o.Len())
}
