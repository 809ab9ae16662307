package lease

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestInstanceNameEscapesItsClientID(t *testing.T) {
	for client, want := range map[string]string{"worker-1": "worker-1", "a\nlevel=error": `"a\nlevel=error"`} {
		w, id := NewWorld(TopicID{}), InstanceID{1}
		assert.Equal(t, id.String(), w.NameOf(id), "before it has joined")
		w.Apply(&Record{Kind: KindJoin, Version: WireVersion, Instance: id, Seq: 1, Join: Join{Client: client, TTL: MinTTL}}, nil)
		assert.Equal(t, want+" ("+id.String()+")", w.NameOf(id))
	}
}

func TestInstanceIsOverdueOnceItsTTLHasPassed(t *testing.T) {
	in := Instance{RenewedTime: 5000, TTL: time.Second}
	assert.False(t, in.Overdue(time.UnixMilli(6000)))
	assert.True(t, in.Overdue(time.UnixMilli(6001)))
}
