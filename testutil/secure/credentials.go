package secure

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

func contains(err error, part string) bool { return strings.Contains(err.Error(), part) }

// testCredentialChanges checks that a running member suspends delivery when authentication starts to
// fail, and resumes when it succeeds again.
func testCredentialChanges(t *testing.T, open func(*testing.T, Kind) *Brokers) {
	t.Run("a changed password stops hand-out when connections end", func(t *testing.T) {
		l := newFixture(t, open, SASLTLS)
		password := l.changeablePassword(sarama.SASLTypeSCRAMSHA512)
		l.checkSuspendsAndResumes(login{mechanism: sarama.SASLTypeSCRAMSHA512, user: Worker, password: password.get}, authFailedText, func(p *process) {
			l.setPassword(sarama.SASLTypeSCRAMSHA512, "changed")
			p.w.closeAll()
		}, func() { password.set("changed") })
	})
	t.Run("a changed password stops hand-out when sessions end", func(t *testing.T) {
		l := newFixture(t, open, SASL)
		password := l.changeablePassword(sarama.SASLTypeSCRAMSHA256)
		l.checkSuspendsAndResumes(login{mechanism: sarama.SASLTypeSCRAMSHA256, user: Worker, password: password.get}, authFailedText, func(*process) {
			l.setPassword(sarama.SASLTypeSCRAMSHA256, "changed")
		}, func() { password.set("changed") })
	})
	for _, c := range []struct {
		name, wantText string
		give           func() (*sarama.AccessToken, error)
	}{
		{"no tokens", "the service of tokens is away", func() (*sarama.AccessToken, error) { return nil, errors.New("the service of tokens is away") }},
		{"expired tokens", authFailedText, func() (*sarama.AccessToken, error) { return token(-time.Minute), nil }},
	} {
		t.Run("a provider that gives "+c.name+" stops hand-out when connections end", func(t *testing.T) {
			l := newFixture(t, open, SASLTLS)
			if !l.Tokens {
				t.Skip("the brokers do not accept OAUTHBEARER")
			}
			p := &provider{}
			good := func() (*sarama.AccessToken, error) { return token(time.Hour), nil }
			p.give.Store(&good)
			l.checkSuspendsAndResumes(login{mechanism: sarama.SASLTypeOAuth, tokens: p}, c.wantText, func(process *process) {
				p.give.Store(&c.give)
				process.w.closeAll()
			}, func() { p.give.Store(&good) })
		})
	}
	t.Run("a certificate that nobody trusts stops hand-out when connections end", func(t *testing.T) {
		l := newFixture(t, open, TLS)
		other, err := testutil.NewAuthority()
		require.NoError(t, err)
		l.checkSuspendsAndResumes(login{}, authFailedText, func(p *process) {
			l.serve(other, time.Hour)
			p.w.closeAll()
		}, func() { l.serve(l.Authority, time.Hour) })
	})
	t.Run("sessions are renewed without a gap", func(t *testing.T) { testShortSessions(t, open) })
}

// provider supplies OAUTHBEARER tokens from a function that the test can replace.
type provider struct {
	give atomic.Pointer[func() (*sarama.AccessToken, error)]
}

// Token implements sarama.AccessTokenProvider.
func (p *provider) Token() (*sarama.AccessToken, error) { return (*p.give.Load())() }

// token returns an unsigned token for the Worker user that expires in d.
func token(d time.Duration) *sarama.AccessToken {
	end := time.Now().Add(d)
	part := func(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }
	claims := fmt.Sprintf(`{"sub":%q,"iat":%d,"exp":%d}`, Worker, end.Add(-2*time.Hour).Unix(), end.Unix())
	return &sarama.AccessToken{Token: part(`{"alg":"none"}`) + "." + part(claims) + "."}
}

// password is the password for a process's next login. The test can change it.
type password struct{ atomic.Pointer[string] }

func (p *password) get() string  { return *p.Load() }
func (p *password) set(s string) { p.Store(&s) }

// changeablePassword returns the Worker user's password. It restores the brokers' password for the
// mechanism when the test ends.
func (l *fixture) changeablePassword(mechanism sarama.SASLMechanism) *password {
	p := &password{}
	p.set(Secret(Worker))
	l.t.Cleanup(func() { l.setPassword(mechanism, Secret(Worker)) })
	return p
}

func (l *fixture) setPassword(mechanism sarama.SASLMechanism, secret string) {
	l.t.Helper()
	m := sarama.SCRAM_MECHANISM_SHA_256
	if mechanism == sarama.SASLTypeSCRAMSHA512 {
		m = sarama.SCRAM_MECHANISM_SHA_512
	}
	rs, err := l.admin.UpsertUserScramCredentials([]sarama.AlterUserScramCredentialsUpsert{
		{Name: Worker, Mechanism: m, Iterations: 4096, Salt: []byte(unique()), Password: []byte(secret)},
	})
	require.NoError(l.t, err)
	for _, r := range rs {
		require.Equal(l.t, sarama.ErrNoError, r.ErrorCode)
	}
}

// authFailedText is part of every message that reports failed authentication.
const authFailedText = "authentication failed"

// checkSuspendsAndResumes starts a member, breaks its authentication with breakIt, and restores it with
// repair. Delivery must stop in between, and the member must log a warning that contains wantText.
func (l *fixture) checkSuspendsAndResumes(credentials login, wantText string, breakIt func(*process), repair func()) {
	t := l.t
	topic, group := l.newTopicAndGroup(2)
	p := l.mustJoin("a", group, credentials).consume(topic)
	l.produce(topic, 2, 5)
	eventually(t, "the worker should read the first messages", func() bool { return p.count() == 10 })

	breakIt(p)
	eventually(t, "the worker should log that delivery is suspended", func() bool { return p.logged.has("warning", "delivery is suspended") })
	eventually(t, "the worker should log the cause, or what to check", func() bool {
		return p.logged.has("warning", wantText) || l.Silent && p.logged.has("warning", "check TLS, SASL and the credentials")
	})
	eventually(t, "Healthy should report the suspension", func() bool {
		err := p.m.Healthy()
		return errors.Is(err, marshal.ErrSuspended) && (errors.Is(err, marshal.ErrAuthentication) || l.Silent || wantText != authFailedText)
	})
	at := p.count()
	l.produce(topic, 2, 5)
	ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
	defer cancel()
	_, err := p.c.FetchMessage(ctx)
	assert.ErrorIs(t, err, context.DeadlineExceeded, "FetchMessage should return when its context ends")
	assert.NotEmpty(t, p.m.State().Instances)
	assert.Equal(t, at, p.count(), "no message should be delivered during the suspension")

	repair()
	eventually(t, "delivery should resume", func() bool { return p.count() >= 20 })
	l.committed(group, topic, 2, 10)
	assert.Equal(t, 20, p.count(), "no message should be delivered twice")
	assert.NotErrorIs(t, p.m.Healthy(), marshal.ErrSuspended)
	p.end()
}

// testShortSessions checks that delivery continues when SASL sessions expire every few seconds.
func testShortSessions(t *testing.T, open func(*testing.T, Kind) *Brokers) {
	l := newFixture(t, open, SASL)
	p := l.consumeSteadily(loginAs(sarama.SASLTypeSCRAMSHA256, Worker), 3*l.Session+l.Session/2)
	assert.False(t, p.logged.has("delivery is suspended"))
}

// Renewals tests that a worker renews its SASL sessions before they expire, without reconnecting.
// The brokers that open returns must have a nonzero [Brokers.Renewable].
func Renewals(t *testing.T, open func(*testing.T, Kind) *Brokers) {
	l := newFixture(t, open, SASLTLS)
	require.NotZero(t, l.Renewable)
	p := l.consumeSteadily(loginAs(sarama.SASLTypePlaintext, Worker), l.Renewable+l.Renewable/4)
	assert.False(t, p.logged.has("delivery is suspended") || p.logged.has("cannot"), "the worker should log no suspension or failure")
	assert.Zero(t, p.closed, "connections closed") // only closes count, because the client may open more connections when requests overlap
}

// measureSchedulingDelay starts a goroutine that wakes every 10 ms. The function that it returns stops
// the goroutine, and returns the longest time by which it woke late.
func measureSchedulingDelay() (end func() time.Duration) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	var most time.Duration
	wg.Go(func() {
		each := time.NewTicker(10 * time.Millisecond)
		defer each.Stop()
		for last := time.Now(); ctx.Err() == nil; {
			<-each.C
			now := time.Now()
			most, last = max(most, now.Sub(last)-10*time.Millisecond), now
		}
	})
	return func() time.Duration { cancel(); wg.Wait(); return most }
}

// consumeSteadily produces messages for the given duration while a process reads them. It checks that
// delivery has no long gap and no duplicate.
func (l *fixture) consumeSteadily(credentials login, duration time.Duration) *process {
	t := l.t
	topic, group := l.newTopicAndGroup(1)
	p := l.mustJoin("a", group, credentials).consume(topic)
	l.produce(topic, 1, 1)
	l.committed(group, topic, 1, 1)
	p.dialled = p.w.dials.Load()
	n := 1
	var slow time.Duration // the longest time that producing a message took
	held := measureSchedulingDelay()
	for end := time.Now().Add(duration); time.Now().Before(end); n++ {
		begin := time.Now()
		l.produce(topic, 1, 1)
		<-time.After(20 * time.Millisecond)
		slow = max(slow, time.Since(begin))
	}
	eventually(t, "the worker should read all messages", func() bool { return p.count() >= n })
	machine := held()
	p.mu.Lock()
	p.closed = p.w.closed()
	t.Logf("figure: in %v: n=%d, longest time without a message %v (of the producer: %v), connections opened: %d, then %d",
		duration, n, p.gap.Round(time.Millisecond), slow.Round(time.Millisecond), p.dialled, p.w.dials.Load()-p.dialled)
	assert.Less(t, p.gap, slow+machine+l.TTL/2, "delivery paused for too long; the scheduling delay was up to %v", machine)
	p.mu.Unlock()
	assert.Equal(t, n, p.count(), "no message should be delivered twice")
	p.end()
	return p
}
