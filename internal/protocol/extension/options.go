package extension

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// sectionOptions holds, for each member with options, its instance ID and one byte per interest.
// Both are length-prefixed.
const sectionOptions = 13

// optionTable holds the options of the live members' interests. The limits on Joins bound its size.
type optionTable struct {
	members map[lease.InstanceID]string // one byte per interest, without trailing zeros
	sum     uint64                      // of the entries' hashes
}

// Options returns the options of a member's interest, by its index in lease.Instance.Interests.
func (s *State) Options(id lease.InstanceID, interest int) lease.Options {
	if options := s.options.members[id]; interest < len(options) {
		return lease.Options(options[interest])
	}
	return 0
}

// OptionsVersion changes whenever a member's options change. It is 0 if no member has any.
func (s *State) OptionsVersion() uint64 { return s.options.sum }

func (t *optionTable) clone() optionTable { return optionTable{maps.Clone(t.members), t.sum} }

// declare records the options of a Join that the world state has accepted.
func (t *optionTable) declare(id lease.InstanceID, interests []lease.Interest) {
	options := make([]byte, len(interests))
	for i := range interests {
		options[i] = byte(interests[i].Options)
	}
	t.set(id, options)
}

func (t *optionTable) set(id lease.InstanceID, options []byte) {
	if old, ok := t.members[id]; ok {
		t.sum -= hashOptions(id, old)
		delete(t.members, id)
	}
	if options = bytes.TrimRight(options, "\x00"); len(options) == 0 {
		return
	}
	if t.members == nil {
		t.members = map[lease.InstanceID]string{}
	}
	t.members[id] = string(options)
	t.sum += hashOptions(id, t.members[id])
}

func hashOptions(id lease.InstanceID, options string) uint64 {
	sum := sha256.Sum256(append(id[:], options...))
	return binary.BigEndian.Uint64(sum[:])
}

// appendSection appends the table to a checkpoint. It is never left out for size, because the plan
// depends on it.
func (t *optionTable) appendSection(b []byte) []byte {
	if len(t.members) == 0 {
		return b
	}
	var section []byte
	byID := func(a, b lease.InstanceID) int { return bytes.Compare(a[:], b[:]) }
	for _, id := range slices.SortedFunc(maps.Keys(t.members), byID) {
		section = appendBytes(appendBytes(section, id[:]), []byte(t.members[id]))
	}
	return appendBytes(binary.AppendUvarint(b, sectionOptions), section)
}

func (t *optionTable) restore(w *lease.World, section *reader) {
	for len(section.rest) > 0 {
		var id lease.InstanceID
		copy(id[:], section.bytes())
		options := section.bytes()
		if in := w.Instance(id); in != nil && len(options) <= len(in.Interests) {
			t.set(id, options)
		}
	}
}
