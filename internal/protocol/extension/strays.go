package extension

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Stray is what a partition's owner saw of another Kafka client that uses the group id, at a time
// when the owner could not overwrite that client's commit.
type Stray struct {
	Partition int32
	Offset    int64 // committed by that client; -1 if it had not committed
	Member    bool  // it was a group member subscribed to the topic, so it may have committed since
}

// straysPerDirective keeps a directive below 128 KiB.
const straysPerDirective = 8192

// Stray returns what is recorded for a partition.
func (s *State) Stray(topic string, partition int32) (Stray, bool) {
	stray, ok := s.strays[lease.Key{Topic: topic, Partition: partition}]
	return stray, ok
}

// HasStrayMember reports whether an owner of the topic has recorded a stray group member.
func (s *State) HasStrayMember(topic string) bool {
	for key, stray := range s.strays {
		if stray.Member && key.Topic == topic {
			return true
		}
	}
	return false
}

// StrayDirectives returns the directives that record strays (lease.StraysSeen) or remove those of
// the same partitions (lease.StraysGone).
func StrayDirectives(kind lease.DirectiveKind, topic string, strays []Stray) []lease.Directive {
	var directives []lease.Directive
	for chunk := range slices.Chunk(strays, straysPerDirective) {
		directives = append(directives, directive(kind, topic, appendStrays(nil, chunk)))
	}
	return directives
}

// NamesStrayMember reports whether a directive of StrayDirectives is about a group member, and not only about offsets.
func NamesStrayMember(d *lease.Directive) bool {
	return slices.ContainsFunc(parseStrays([]byte(d.Body)), func(s Stray) bool { return s.Member })
}

func (s *State) addStrays(topic string, strays []Stray) {
	if s.strays == nil {
		s.strays = map[lease.Key]Stray{}
	}
	for _, stray := range strays {
		key := lease.Key{Topic: topic, Partition: stray.Partition}
		if _, known := s.strays[key]; known || len(s.strays) < lease.MaxKeys {
			s.strays[key] = stray
		}
	}
}

// appendStrays encodes each stray as two varints: 2*partition + member, and offset + 1.
func appendStrays(b []byte, strays []Stray) []byte {
	for _, stray := range strays {
		head := uint64(stray.Partition) << 1
		if stray.Member {
			head |= 1
		}
		b = binary.AppendUvarint(binary.AppendUvarint(b, head), uint64(stray.Offset)+1)
	}
	return b
}

// parseStrays returns nil if any part of b is malformed.
func parseStrays(b []byte) []Stray {
	var strays []Stray
	for r := (reader{rest: b}); len(r.rest) > 0; {
		head, offset := r.uint(math.MaxUint32), r.uint(1<<63)
		if r.failed {
			return nil
		}
		strays = append(strays, Stray{Partition: int32(head >> 1), Offset: int64(offset - 1), Member: head&1 == 1})
	}
	return strays
}
