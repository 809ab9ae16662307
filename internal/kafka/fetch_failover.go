package kafka

import (
	"context"
	"errors"
	"slices"
	"time"
)

// fill reads b, a part of the response that is due.
func (f *FetchConn) fill(b []byte) error {
	n := copy(b, f.unread)
	f.unread = f.unread[n:]
	_, err := f.readAtLeast(b[n:], len(b)-n)
	return err
}

// readAtLeast reads at least want bytes of the response that is due. If the response is overdue or
// stalls, a backup request may complete first. Then f switches to that connection, stores the
// response in f.backupResponse, and the error is errBackupWon.
func (f *FetchConn) readAtLeast(b []byte, want int) (n int, err error) {
	for n < want {
		read, err := f.conn.readSome(b[n:], want-n, time.Now().Add(max(time.Until(f.until), 0)+f.overdueIn))
		n += read
		if err != nil && !f.isBackup && timedOut(err) {
			read, err = f.awaitOverdue(b[n:want])
			n += read
		}
		if err != nil {
			return n, err
		}
		f.until = time.Time{}
	}
	return n, nil
}

// awaitOverdue waits until either more of b or a backup's whole response arrives.
func (f *FetchConn) awaitOverdue(b []byte) (read int, err error) {
	var backup *FetchConn
	var response *FetchResponse
	began := time.Now()
	err = f.withFailover(0, func(ctx context.Context, aliveSince time.Time, timeout time.Duration) (err error) {
		backup, response, err = f.repeat(ctx, aliveSince, timeout)
		return err
	}, func() (err error) {
		read, err = f.conn.readSome(b, len(b), f.conn.deadline(f.conn.readTimeout-f.overdueIn))
		return err
	})
	if !errors.Is(err, errBackupWon) {
		if backup != nil {
			_ = backup.Close()
		}
		f.longestPause = max(f.longestPause, f.overdueIn+time.Since(began))
		return read, err
	}
	f.switchTo(backup.conn)
	f.conn.pool.endSession(f.session.id)
	f.session, f.longestPause = backup.session, 0
	response.conn, response.Sent = f, f.at
	f.backupResponse = response
	return 0, err
}

// repeat sends the pending request on another connection, in a new fetch session.
func (f *FetchConn) repeat(ctx context.Context, aliveSince time.Time, timeout time.Duration) (*FetchConn, *FetchResponse, error) {
	n, err := f.conn.pool.acquire(ctx, need{dedicated: true, aliveSince: aliveSince})
	if err != nil {
		return nil, nil, err
	}
	backup := &FetchConn{c: f.c, conn: n, set: f.set, broker: f.broker, addr: f.addr, overdueIn: timeout, isBackup: true}
	backup.ctx, backup.cancel = context.WithCancel(ctx)
	parts := make([]FetchPart, len(f.requested))
	for i, place := range f.places {
		parts[place] = f.requested[i]
	}
	var response *FetchResponse
	err = n.interruptible(ctx, func() (err error) {
		if err = backup.Send(parts, time.Duration(f.sent.MaxWaitMillis)*time.Millisecond); err == nil {
			response, err = backup.Receive()
		}
		return err
	})
	if err != nil {
		backup.Discard()
		return nil, nil, err
	}
	return backup, response, nil
}

// authenticate renews the SASL session if necessary. If that stalls, f switches to another connection.
func (f *FetchConn) authenticate() error {
	if f.isBackup || !f.conn.session.renewalDue() {
		return f.conn.authenticate()
	}
	var other *conn
	err := f.withFailover(IOLimit, func(ctx context.Context, aliveSince time.Time, _ time.Duration) (err error) {
		other, err = f.conn.pool.acquire(ctx, need{dedicated: true, aliveSince: aliveSince})
		return err
	}, f.conn.authenticate)
	if errors.Is(err, errBackupWon) {
		f.switchTo(other)
		return nil
	}
	if other != nil {
		other.pool.release(other)
	}
	return err
}

// withFailover runs first, which uses f's connection. See Client.withFailover.
func (f *FetchConn) withFailover(overdueIn time.Duration, backup backupFunc, first func() error) error {
	plan := failover{
		addr: f.conn.addr, op: "Fetch at", overdueIn: overdueIn, usual: f.usual, throttle: f.conn.throttle,
		obsolete: f.obsolete, backup: backup,
	}
	return f.c.withFailover(f.ctx, plan, func(ctx context.Context) error { return f.conn.interruptible(ctx, first) })
}

func (f *FetchConn) switchTo(n *conn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.conn.close()
	f.conn, f.switched = n, true
	if f.closed {
		n.close()
	}
}

// obsolete reports whether a partition of the pending request should be fetched elsewhere.
func (f *FetchConn) obsolete() bool {
	if addr, _ := f.c.address(f.broker); addr != f.conn.addr {
		return true
	}
	down := f.conn.pool.reachability() == unreachable
	return slices.ContainsFunc(f.requested, func(part FetchPart) bool {
		current, known := f.c.Leader(part.Topic, part.Partition)
		fromFollower := part.Replica == Follower && current.LeaderEpoch == part.LeaderEpoch
		return known && current.Leader != f.broker && (!fromFollower || down)
	})
}
