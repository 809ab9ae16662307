package inspection

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

const (
	unreadLimit = 2 * time.Second
	// coordinatorRest is how long no offsets are requested after a request has timed out. Otherwise a list of
	// groups would wait unreadLimit for each group whose coordinator is unavailable.
	coordinatorRest = 5 * time.Second
)

var errCoordinatorSlow = errors.New("a group coordinator did not respond in time")

// CheckUnread tells g what Kafka knows of the topics that no member reads. It asks only if one of the
// measured partitions belongs to such a topic, and only what can change the diagnosis.
func (in *Inspector) CheckUnread(ctx context.Context, group string, g *diagnose.Group, measured []diagnose.Partition) {
	read, unread := g.Recorded()
	exists := map[string]bool{}
	for _, p := range measured {
		if unread[p.Key.Topic] != nil {
			exists[p.Key.Topic] = exists[p.Key.Topic] || p.End >= 0
		}
	}
	if len(exists) == 0 {
		return
	}
	// The first request for offsets takes several round trips, and may have to connect.
	ctx, cancel := context.WithTimeout(ctx, unreadLimit+2*in.Client.SlowestDial())
	defer cancel()
	topics, keepsOffsets := map[string]diagnose.KafkaTopic{}, false
	maps.DeleteFunc(exists, func(_ string, known bool) bool { return known })
	for _, topic := range goneTopics(ctx, in.Client, slices.Sorted(maps.Keys(exists))) {
		topics[topic] = diagnose.KafkaTopic{Gone: true}
		delete(unread, topic)
	}
	asked := maps.Clone(unread)
	if !g.Active() { // see diagnose.Group.Dropped
		maps.Copy(asked, read)
	}
	if len(unread) > 0 && (g.Active() || len(asked) > 1) {
		for topic, t := range in.storedOffsets(ctx, group, asked) {
			if keepsOffsets = keepsOffsets || t.Offsets == diagnose.StoredSome; unread[topic] != nil {
				topics[topic] = t
			}
		}
	}
	g.SetUnread(topics, keepsOffsets)
}

// goneTopics returns those of the topics that certainly do not exist.
func goneTopics(ctx context.Context, client *kafka.Client, names []string) []string {
	if len(names) == 0 {
		return nil
	}
	topics, err := client.Topics(ctx, names...)
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(names, func(name string) bool { return !errors.Is(topics[name].Err, kafka.ErrUnknownTopic) })
}

// storedOffsets reports, by topic, whether Kafka has an offset of the group for one of the partitions.
func (in *Inspector) storedOffsets(ctx context.Context, group string, partitions map[string][]int32) map[string]diagnose.KafkaTopic {
	var offsets []kafka.Committed
	topics := map[string]diagnose.KafkaTopic{}
	for topic, ids := range partitions {
		topics[topic] = diagnose.KafkaTopic{Offsets: diagnose.StoredNone}
		for _, id := range ids {
			offsets = append(offsets, kafka.Committed{Topic: topic, Partition: id, Offset: -1, Err: errCoordinatorSlow})
		}
	}
	if at := in.coordinatorTimedOut.Load(); at == nil || time.Since(*at) > coordinatorRest {
		if err := in.Client.FetchOffsets(ctx, group, offsets); errors.Is(err, context.DeadlineExceeded) {
			in.coordinatorTimedOut.Store(new(time.Now()))
		}
	}
	for _, o := range offsets {
		switch {
		case o.Err == nil && o.Offset >= 0:
			topics[o.Topic] = diagnose.KafkaTopic{Offsets: diagnose.StoredSome}
		case o.Err != nil && topics[o.Topic].Offsets == diagnose.StoredNone:
			topics[o.Topic] = diagnose.KafkaTopic{Failure: o.Err.Error()}
		}
	}
	return topics
}
