package inspection

import (
	"context"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/coord/coordlog"
)

// CheckExpandable refuses to add partitions to a topic that another application or the original
// Marshal uses. The original's processes exit when the partition count changes.
func CheckExpandable(ctx context.Context, partitions int, newReader func(shard int32) *coordlog.Reader) error {
	since := time.Now().Add(-time.Hour)
	for p := range partitions {
		reader := newReader(int32(p))
		u, err := inspectShard(ctx, reader, since)
		reader.Close()
		switch {
		case err != nil:
			return fmt.Errorf("cannot check partition %d for records of other applications: %w", p, err)
		case u.foreign:
			return fmt.Errorf("it has %d partitions and holds records of another application; "+
				"choose a dedicated topic with WithTopic", partitions)
		case u.original:
			return fmt.Errorf("it has %d partitions and the original marshal wrote to it in the last hour; its processes exit when "+
				"partitions are added, so stop them for an hour first or use another topic (WithTopic)", partitions)
		}
	}
	return nil
}

// shardUsage says which other programs write to a shard.
type shardUsage struct {
	original bool // the original Marshal, recently
	foreign  bool // another application
}

// inspectShard examines the shard's first records, and all records from since onwards.
func inspectShard(ctx context.Context, t *coordlog.Reader, since time.Time) (u shardUsage, err error) {
	start, end, err := t.Bounds(ctx)
	if err != nil || start == end {
		return u, err
	}
	classify := func(e *coordlog.Entry) {
		switch original := coordlog.WrittenByOriginal(e.Value); {
		case original && e.Timestamp >= since.UnixMilli():
			u.original = true
		case !original && (len(e.Value) < 2 || e.Value[0] != 0):
			u.foreign = true
		}
	}
	const sample = 100
	t.SeekTo(start)
	if err := t.ReadTo(ctx, min(start+sample, end), classify); err != nil {
		return u, err
	}
	_, from, err := t.OffsetAt(ctx, since, end)
	if err != nil {
		return u, err
	}
	t.SeekTo(from)
	err = t.ReadTo(ctx, end, classify)
	return u, err
}
