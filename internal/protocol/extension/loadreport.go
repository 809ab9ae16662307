package extension

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

const (
	// MaxLoadReport limits the load report of one heartbeat, in bytes.
	MaxLoadReport = 256 << 10

	maxFigure  = 1 << 40 // a billion messages a second, or 18 minutes a message
	maxSamples = 48
)

// LoadFigure is what an owner has measured for one partition.
type LoadFigure struct {
	Rate      int64 // arrivals, in thousandths of a message per second
	Deviation int64 // the mean distance of a sample from Rate
	Cost      int64 // handler time per message, in nanoseconds; 0 if unknown
	Samples   uint8 // how many samples Rate averages
	Settling  bool  // the load is new or is changing, so the figure cannot be relied on yet
	Paused    bool  // the owner delivers nothing new, because of a pause or a failing message
}

// PerSecond returns the arrival rate in messages per second.
func (f LoadFigure) PerSecond() float64 { return float64(f.Rate) / 1e3 }

// Busy returns the seconds of handler time that one second's arrivals need.
func (f LoadFigure) Busy() float64 { return f.PerSecond() * float64(f.Cost) / 1e9 }

// Idle reports whether the partition gets less than a message a second and needs less than 5% of
// one handler.
func (f LoadFigure) Idle() bool { return f.Rate < 1000 && f.Rate*f.Cost < 5e10 }

// PartitionLoad is one entry of a load report.
type PartitionLoad struct {
	Key lease.Key
	LoadFigure
}

// LoadReport encodes those of an owner's figures that the group does not have yet. The first is
// always included, because repeated reports are what ends a tick.
func (s *State) LoadReport(owner lease.InstanceID, loads []PartitionLoad) string {
	return EncodeLoad(slices.DeleteFunc(slices.Clone(loads), func(l PartitionLoad) bool {
		e := s.load.topics[l.Key.Topic].find(l.Key.Partition)
		return l.Key != loads[0].Key && e != nil && e.reportedBy == owner &&
			s.load.tick-e.reportedAt < refreshTicks && e.latest.standsFor(l.LoadFigure)
	}))
}

// standsFor reports whether f is so close to a newer figure that the planner does not need that one.
func (f LoadFigure) standsFor(newer LoadFigure) bool {
	near := func(a, b, scale int64) bool { return max(a-b, b-a) <= scale/64 }
	return f.Settling == newer.Settling && f.Paused == newer.Paused &&
		near(f.Rate, newer.Rate, f.Rate) && near(f.Cost, newer.Cost, f.Cost) && near(f.Deviation, newer.Deviation, 2*f.Rate) &&
		(f.Deviation == 0 || newer.Samples < 2*f.Samples)
}

// EncodeLoad encodes the entries that fit in MaxLoadReport. Each is a length-prefixed topic name,
// empty if it repeats the previous one, a varint partition and a figure. Reports can be concatenated.
func EncodeLoad(loads []PartitionLoad) string {
	var b []byte
	for i, l := range loads {
		topic := l.Key.Topic
		if i > 0 && topic == loads[i-1].Key.Topic {
			topic = ""
		}
		longer := appendFigure(appendUints(appendBytes(b, []byte(topic)), int64(l.Key.Partition)), l.LoadFigure)
		if len(longer) > MaxLoadReport {
			break
		}
		b = longer
	}
	return string(b)
}

// decodeLoad returns nil if the report is too long or any part of it is malformed.
func decodeLoad(report string) []PartitionLoad {
	if len(report) > MaxLoadReport {
		return nil
	}
	loads, topic := make([]PartitionLoad, 0, len(report)/8), ""
	for r := (reader{rest: []byte(report)}); len(r.rest) > 0; {
		if name := r.bytes(); len(name) > 0 {
			topic = string(name)
		}
		key := lease.Key{Topic: topic, Partition: int32(r.uint(math.MaxInt32))}
		if loads = append(loads, PartitionLoad{key, r.figure()}); r.failed {
			return nil
		}
	}
	return loads
}

// appendFigure appends four varints: rate, deviation, cost, and 4*samples + 2*settling + paused.
func appendFigure(b []byte, f LoadFigure) []byte {
	return appendUints(b, min(f.Rate, maxFigure), min(f.Deviation, maxFigure), min(f.Cost, maxFigure),
		4*int64(min(f.Samples, maxSamples))+2*bitOf(f.Settling)+bitOf(f.Paused))
}

func (r *reader) figure() LoadFigure {
	f := LoadFigure{Rate: r.int64(maxFigure), Deviation: r.int64(maxFigure), Cost: r.int64(maxFigure)}
	flags := r.uint(4*maxSamples + 3)
	f.Samples, f.Settling, f.Paused = uint8(flags/4), flags&2 != 0, flags&1 != 0
	return f
}

func (r *reader) int64(limit int64) int64 { return int64(r.uint(uint64(limit))) }

func appendUints(b []byte, values ...int64) []byte {
	for _, v := range values {
		b = binary.AppendUvarint(b, uint64(v))
	}
	return b
}

func bitOf(set bool) int64 {
	if set {
		return 1
	}
	return 0
}
