package history

import "github.com/kafka-marshal/marshal/internal/protocol/lease"

// Assembler reassembles snapshots for callers that inspect every one, announced or not. The zero
// value is ready to use.
type Assembler struct{ chunks assembler }

// Add stores one chunk. If that completes a snapshot, it returns the rolling hash and the world
// state, or an error if the payload cannot be parsed.
func (a *Assembler) Add(rec *lease.Record) (hash uint64, w *lease.World, complete bool, err error) {
	payload, _, complete := a.chunks.add(rec)
	if !complete {
		return 0, nil, false, nil
	}
	hash, w, err = parsePayload(payload)
	return hash, w, true, err
}
