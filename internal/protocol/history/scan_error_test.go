package history

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

func TestScanReportsUnusableSnapshotUntilItFindsABase(t *testing.T) {
	for want, payload := range map[string][]byte{
		"cannot parse the snapshot at offset 11":   []byte("short"),
		"the snapshot at offset 11 does not match": appendPayload(nil, 0, lease.NewWorld(coordination)),
	} {
		s := NewScan(coordination, 10)
		s.Add(&lease.Record{Kind: lease.KindSnapshot, Offset: 11, Snapshot: lease.Snapshot{Upto: 10, Count: 1, Chunk: payload}}, nil)
		require.ErrorContains(t, s.Err(), want)
		s.Add(&lease.Record{Kind: lease.KindBase, Offset: 12, Base: lease.Base{Seen: 11}}, nil)
		require.NoError(t, s.Err())
	}
}
