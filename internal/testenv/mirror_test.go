package testenv

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestMirrorBootstrapNameResolvesToEitherCluster(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		m := NewMirror(t)
		reached := func() string {
			client, err := kafka.Dial(Within(t, Patience), "a", m.Addrs(), m.Config("a"))
			if err != nil {
				return ""
			}
			defer client.Close()
			return client.ClusterID()
		}
		require.Equal(t, "A", reached())
		m.Lose(m.A)
		require.Empty(t, reached())
		m.MoveName(m.B)
		require.Equal(t, "B", reached())
		m.Restore(m.A)
		m.MoveName(m.A)
		require.Equal(t, "A", reached())
	})
}

func TestCopiedOffsetsKeepTheirMetadata(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		m := NewMirror(t, testutil.WithTopic("t", 1))
		m.A.CommitOffset(Group, "t", 0, 700, "note")
		m.Lose(m.A)
		m.A.CopyOffsets(m.B, Group, -500)
		offset, metadata, err := m.B.Committed(Group, "t", 0)
		require.NoError(t, err)
		require.EqualValues(t, 200, offset)
		require.Equal(t, "note", metadata)
	})
}
