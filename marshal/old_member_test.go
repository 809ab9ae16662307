package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/testutil"
)

// joinOld adds a member of an unsupported release, which subscribes to nothing and sends no heartbeat.
func (s *deadLetterGroup) joinOld(client string) {
	join := lease.Record{
		Kind: lease.KindJoin, Version: lease.WireVersion, Instance: lease.InstanceID{client[0]}, Seq: 1,
		Join: lease.Join{Client: client, TTL: lease.MaxTTL, MaxVersion: extension.MinLevel - 1},
	}
	_, err := s.Produce(marshal.MarshalTopic, lease.ShardOf("orders"), testutil.Message{Key: []byte("orders"), Value: wire.AppendRecord(nil, &join)})
	require.NoError(s.t, err)
}

func TestEveryCommandIsRefusedWhileAnOldWorkerRuns(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newDeadLetterGroup(t, marshal.RunOptions{DeadLetterTopic: "dead"})
		s.produce("a=poison")
		s.waitForCommit(1)
		s.joinOld("marshal-seek-AAAAAAAA")
		s.succeeds("pause -topic orders") // an old command leaves by itself

		s.joinOld("old")
		for _, command := range []string{
			"pause -topic orders", "resume -topic orders", "drain -client w1", "undrain -client w1",
			"skip -topic orders -partition 0 -offset 0", "replay", "discard -all",
		} {
			assert.Regexp(t, "too old to obey an? [a-z]+: old; nothing was changed", s.fails(1, command))
		}
		assert.Contains(t, s.fails(1, "pause -topic orders -o json"), `"too_old":["old"]`)
		assert.Len(t, s.member.State().Pauses, 1)
		assert.Len(t, s.export(""), 1, "the dead letter still waits")

		s.stop() // so that no member evicts the old one
		time.Sleep(lease.MaxTTL + time.Second)
		s.succeeds("resume -topic orders")
	})
}
