package kafka

import (
	"context"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// resetConn allows a given number of operations and fails all later ones, like a connection that was reset.
type resetConn struct {
	net.Conn
	left *atomic.Int32
}

func (c resetConn) check() error {
	if c.left.Add(-1) < 0 {
		return &net.OpError{Op: "use", Net: "tcp", Err: syscall.ECONNRESET}
	}
	return nil
}

func (c resetConn) Read(b []byte) (int, error) {
	if err := c.check(); err != nil {
		return 0, err
	}
	return c.Conn.Read(b)
}

func (c resetConn) Write(b []byte) (int, error) {
	if err := c.check(); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

func (c resetConn) SetReadDeadline(t time.Time) error {
	if err := c.check(); err != nil {
		return err
	}
	return c.Conn.SetReadDeadline(t)
}

func (c resetConn) SetWriteDeadline(t time.Time) error {
	if err := c.check(); err != nil {
		return err
	}
	return c.Conn.SetWriteDeadline(t)
}

func TestAConnectionThatIsResetAtAnyStepIsRetriedAtOnce(t *testing.T) {
	for _, sasl := range []bool{false, true} {
		for step := range int32(40) {
			simulate(t, func(t *testing.T) {
				config, options := sarama.NewConfig(), []kfake.Opt{kfake.NumBrokers(1)}
				if sasl {
					config, options = scramConfig("pw"), append(options, kfake.EnableSASL(), kfake.Superuser("SCRAM-SHA-256", "u", "pw"))
				}
				var dials, left atomic.Int32
				left.Store(step)
				config.Net.Proxy.Enable, config.Net.Proxy.Dialer = true, dialFunc(func(kind, addr string) (net.Conn, error) {
					c, err := memnet.Of(t).Dial(kind, addr)
					if dials.Add(1) == 1 {
						c = resetConn{c, &left}
					}
					return c, err
				})
				began := time.Now()
				c, err := Dial(t.Context(), "test", newCluster(t, options...).ListenAddrs(), config)
				require.NoError(t, err, "step %d", step)
				assert.LessOrEqual(t, time.Since(began), 100*time.Millisecond, "step %d", step)
				require.NoError(t, c.Close())
			})
		}
	}
}

func TestRequestDoesNotRedialAfterItsDialAndASharedConnectionBothFail(t *testing.T) {
	simulate(t, func(t *testing.T) {
		k := newFaultyCluster(t, 1)
		c, addr := dial(t, withReadTimeout(time.Second), k.ListenAddrs()...), k.ListenAddrs()[0]
		k.wire.intercept(func(net.Conn, int16, []byte) bool { return true })
		began := time.Now()
		slow := &request{msg: kmsg.NewPtrMetadataRequest(), lo: 4, hi: 12, wait: time.Second / 2}
		go func() { _, _ = c.sendTo(t.Context(), addr, slow) }()
		synctest.Wait()
		_, err := c.sendToRole(t.Context(), addr, kmsg.NewPtrMetadataRequest(), 4, 12)
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		assert.Equal(t, 1500*time.Millisecond, time.Since(began))
	})
}

func TestExpiredContextStartsNoDial(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c := newFaultyCluster(t, 1).client
		before := memnet.Of(t).Dials()
		_, err := c.OpenFetch(within(t, 0), 0, fetchSettings)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		synctest.Wait()
		assert.Equal(t, before, memnet.Of(t).Dials())
	})
}
