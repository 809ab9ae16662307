package member

import (
	"slices"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// seeks holds the Seek directives that have not been read back. There can be one for every partition, so
// writing or reading one must not visit the others.
type seeks struct {
	written   []seek // by ascending seq
	unwritten []seek
}

type seek struct {
	d   lease.Directive
	seq uint64 // 0 if it has yet to be written
}

// Seek sets the progress of a key. It applies only while the key has the given epoch, or
// unconditionally if epoch is NoEpoch.
func (m *Member) Seek(k lease.Key, topicID lease.TopicID, next, epoch int64, now Now) Output {
	return m.seek(lease.Directive{Kind: lease.Seek, Key: k, TopicID: topicID, Next: next, Epoch: epoch}, now)
}

// Restore is an unconditional Seek that keeps the partition's skips and crash history.
func (m *Member) Restore(k lease.Key, topicID lease.TopicID, next int64, now Now) Output {
	return m.seek(lease.Directive{Kind: lease.Seek, Key: k, TopicID: topicID, Next: next, Epoch: lease.NoEpoch, Body: extension.RestoringSeek}, now)
}

func (m *Member) seek(d lease.Directive, now Now) Output {
	if m.stage == ended {
		return m.finalOutput()
	}
	m.observeTime(now)
	if slices.ContainsFunc(m.seeks.unwritten, func(s seek) bool { return supersedes(d, s.d) && s.d.Body == "" }) {
		d.Body = "" // it also stands for an ordinary Seek
	}
	m.seeks.unwritten = slices.DeleteFunc(m.seeks.unwritten, func(s seek) bool { return supersedes(d, s.d) })
	m.seeks.unwritten = append(m.seeks.unwritten, seek{d: d})
	return m.advance(now)
}

// supersedes reports whether a later Seek makes it unnecessary to write an earlier one. A Seek that
// names an epoch may have no effect, so it supersedes only Seeks with the same epoch.
func supersedes(later, earlier lease.Directive) bool {
	return later.Key == earlier.Key && (later.Epoch == lease.NoEpoch || later.Epoch == earlier.Epoch)
}

// writeSeeks writes the Seeks that are new or whose record had no effect, if they can still apply.
func (m *Member) writeSeeks(now Now) {
	if m.writesSuspended() || m.now < m.pending.retryAt {
		if len(m.seeks.unwritten) > 0 {
			m.reconcileAt(max(m.pending.retryAt, m.own.reopenAt))
		}
		return
	}
	for _, s := range m.seeks.unwritten {
		if m.seekCanApply(s.d) {
			s.seq = m.write(lease.Record{Kind: lease.KindDirective, Directive: s.d}, now)
			m.seeks.written = append(m.seeks.written, s)
		}
	}
	m.seeks.unwritten = nil
}

// seekCanApply reports whether a Seek can still take effect. One that names an epoch is meant only
// for the claim with that epoch.
func (m *Member) seekCanApply(d lease.Directive) bool {
	if d.Epoch == lease.NoEpoch {
		return true
	}
	_, l, ok := m.world().Owner(d.Key.Topic, d.Key.Partition)
	return ok && l.Epoch == d.Epoch
}

// resolveSeeks forgets the Seeks that were read back. One whose record had no effect is written
// again, unless a later Seek supersedes it.
func (m *Member) resolveSeeks(r resolution) {
	for i := 0; i < len(m.seeks.written) && m.seeks.written[i].seq <= r.seq; {
		s := m.seeks.written[i]
		v := r.of(s.seq)
		if v == unresolved { // only a later record was rejected
			i++
			continue
		}
		later := m.seeks.written[i+1:]
		isNewer := func(o seek) bool { return supersedes(o.d, s.d) }
		if v == noEffect && !slices.ContainsFunc(later, isNewer) && !slices.ContainsFunc(m.seeks.unwritten, isNewer) {
			m.seeks.unwritten = append(m.seeks.unwritten, seek{d: s.d})
		}
		copy(m.seeks.written[1:], m.seeks.written[:i]) // this removes it without moving the later ones
		m.seeks.written = m.seeks.written[1:]
	}
}
