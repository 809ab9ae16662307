package control

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/policy"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/internal/sentinel"
)

const (
	owner    = 1 // the instance that owns t/0
	operator = 2
)

var key = lease.Key{Topic: "t"}

// fakeGroup implements Group and Member on an in-memory coordination topic.
type fakeGroup struct {
	log     *history.Log
	planner policy.Planner
	seq     map[byte]uint64

	onPublish func(lease.Directive)
	joinError error // if set, Join fails until its context ends
	closed    bool
}

func newGroup(ownerIsOld bool) *fakeGroup {
	g := &fakeGroup{log: history.NewLog(history.Base{World: lease.NewWorld(lease.TopicID{})}), seq: map[byte]uint64{}}
	join := lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: "owner", TTL: lease.MaxTTL, MaxVersion: extension.Level}}
	if ownerIsOld {
		join.Join.MaxVersion = lease.WireVersion
	}
	g.write(owner, join)
	g.write(owner, lease.Record{Kind: lease.KindClaim, Claim: lease.Claim{Keys: []lease.Key{key}}})
	return g
}

func (g *fakeGroup) write(author byte, r lease.Record) {
	g.seq[author]++
	r.Version, r.Instance, r.Seq = lease.WireVersion, lease.InstanceID{author}, g.seq[author]
	r.Offset, r.Timestamp = g.log.World().Last()+1, time.Now().UnixMilli()
	g.log.Take(&r, wire.AppendRecord(nil, &r), nil)
}

func (g *fakeGroup) writeDirective(author byte, d lease.Directive) {
	g.write(author, lease.Record{Kind: lease.KindDirective, Directive: d})
}

func (g *fakeGroup) Join(ctx context.Context, client string) (Member, error) {
	if g.joinError != nil {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	g.write(operator, lease.Record{Kind: lease.KindJoin, Join: lease.Join{Client: client, TTL: lease.MaxTTL, MaxVersion: extension.Level}})
	return g, nil
}

func (g *fakeGroup) JoinError(string) error      { return g.joinError }
func (g *fakeGroup) Err() error                  { return nil }
func (g *fakeGroup) Close(context.Context) error { g.closed = true; return nil }

func (g *fakeGroup) Update(f func(View)) {
	f(View{Log: g.log, Planner: &g.planner, Self: lease.InstanceID{operator}, Publish: g.onPublish})
}

// pause checks and executes a pause of t/0.
func (g *fakeGroup) pause(t *testing.T) (Result, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	c := &Command{Group: g, Control: extension.Control{Kind: extension.Pause, Key: key, By: "ops"}}
	_, err := c.Check(g.log, &g.planner, []lease.Key{key}, time.Now())
	if err == nil {
		err = c.Execute(ctx)
	}
	return c.Result, err
}

func TestCommandIsResentUntilTheOwnerConfirmsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(false)
		var sent []time.Time
		g.onPublish = func(d lease.Directive) {
			if sent = append(sent, time.Now()); len(sent) > 1 {
				g.writeDirective(operator, d)
				g.writeDirective(owner, extension.Acknowledgement(g.log.World().Last()))
			}
		}
		result, err := g.pause(t)
		require.NoError(t, err)
		assert.True(t, result.Changed && result.InEffect && g.closed)
		assert.Equal(t, []Partition{{Topic: "t", Client: "owner"}}, result.Partitions)
		require.Len(t, sent, 2)
		assert.Equal(t, controlResend, sent[1].Sub(sent[0]))
	})
}

func TestCommandErrorSaysHowFarTheCommandGot(t *testing.T) {
	for want, onPublish := range map[string]func(*fakeGroup, lease.Directive){
		"was not confirmed, but may still take effect":     func(*fakeGroup, lease.Directive) {},
		"is recorded and stays, but owner has not carried": func(g *fakeGroup, d lease.Directive) { g.writeDirective(operator, d) },
		"a later command has undone the pause": func(g *fakeGroup, d lease.Directive) {
			g.writeDirective(operator, d)
			g.writeDirective(owner, extension.Control{Kind: extension.Resume, Key: key}.Directive())
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := newGroup(false)
			g.onPublish = func(d lease.Directive) { onPublish(g, d) }
			result, err := g.pause(t)
			assert.ErrorContains(t, err, want)
			assert.False(t, result.InEffect)
			assert.True(t, g.closed)
		})
	}
}

func TestCommandCheckFailsIfTheOwnerIsTooOld(t *testing.T) {
	g := newGroup(true)
	result, err := g.pause(t)
	assert.ErrorIs(t, err, sentinel.ErrMemberTooOld)
	assert.Equal(t, []string{"owner"}, result.TooOld)
	assert.Zero(t, g.seq[operator], "nothing was written")
}

func TestCommandFailsAtOnceIfItLacksTheACLToJoinTheGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, began := newGroup(false), time.Now()
		g.joinError = kafka.ErrTopicAuthorization
		_, err := g.pause(t)
		assert.ErrorIs(t, err, kafka.ErrTopicAuthorization)
		assert.Zero(t, time.Since(began))
	})
}
