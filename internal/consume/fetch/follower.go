package fetch

import (
	"cmp"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// A leader may redirect a consumer to a follower in the consumer's rack (KIP-392). The partition
// returns to the leader after followFor, when the leader changes, or when the follower fails or
// lags. The leader may well name the same follower again, so after repeated failures the fetcher
// stops sending its rack for a while.

const (
	followFor           = 5 * time.Minute // as in the Java client
	maxFollowerFailures = 3
	avoidFollowersFor   = 30 * time.Second
)

// following is a redirect to a follower. The zero value means none. The fetcher's lock guards it.
type following struct {
	replica   int32
	until     time.Duration // Mono
	leaderEnd int64         // the readable end of the partition at the time of the redirect
	watermark int64         // its high watermark at that time
}

// at reports whether the redirect is to broker.
func (w *following) at(broker int32) bool { return w.until != 0 && w.replica == broker }

// replica returns the kind of replica that the partition is fetched from.
func (s *route) replica(now time.Duration) kafka.Replica {
	switch {
	case s.following.until != 0:
		return kafka.Follower
	case now < s.leaderOnlyUntil:
		return kafka.LeaderNoRedirect
	}
	return kafka.Leader
}

// follow applies the redirects in a response.
func (b *broker) follow(response *kafka.FetchResponse, order []*requestPart) {
	for i, a := range order {
		part := &response.Parts[i]
		if part.PreferredReplica >= 0 && part.PreferredReplica != b.id && part.Err == nil && !part.Diverging {
			b.redirect(a, part)
		}
	}
}

func (b *broker) redirect(a *requestPart, part *kafka.FetchedPart) {
	f, s := b.f, &a.p.route
	f.mu.Lock()
	defer f.mu.Unlock()
	now := f.config.Clock.Mono()
	if s.broker == b && s.epoch == a.epoch && s.replica(now) == kafka.Leader {
		s.following = following{replica: part.PreferredReplica, until: now + followFor, leaderEnd: f.readableEnd(part), watermark: part.HighWatermark}
		f.assign(a.p)
	}
}

// followed returns the partitions that this broker serves as a follower. The caller holds f.mu.
func (b *broker) followed() (parts []*Partition) {
	for _, p := range b.partitions {
		if p.route.following.at(b.id) {
			parts = append(parts, p)
		}
	}
	return parts
}

// followerFailed returns p to its leader. A nil err means that the follower's log diverges. The
// caller holds f.mu.
func (b *broker) followerFailed(p *Partition, err error) {
	config := &b.f.config
	p.route.followerFailures++
	if p.route.followerFailures >= maxFollowerFailures {
		p.route.leaderOnlyUntil = config.Clock.Mono() + avoidFollowersFor
		err = cmp.Or(err, kafka.ErrOutOfRange)
		if b.warnings.Remind("follower", err, time.Now()) {
			config.Hooks.Warn(fmt.Sprintf(
				"cannot fetch %s/%d from follower %d, using the leader for %v: %v", p.topic, p.id, b.id, avoidFollowersFor, err))
		}
	}
	b.f.unfollow(p)
}

// expireRedirects returns partitions to their leaders after followFor. The caller holds f.mu.
func (b *broker) expireRedirects(now time.Duration) {
	for i := len(b.partitions) - 1; i >= 0; i-- { // unfollow removes the element
		if p := b.partitions[i]; p.route.following.at(b.id) && now >= p.route.following.until {
			b.f.unfollow(p)
		}
	}
}

func (f *Fetcher) unfollow(p *Partition) {
	p.route.following = following{}
	f.assign(p)
}

// follows reports whether p is fetched from a follower.
func (f *Fetcher) follows(p *Partition) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return p.route.following.until != 0
}
