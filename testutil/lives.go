package testutil

import (
	"fmt"
	"slices"
	"time"
)

// NameLives renames a re-created topic in the delivery logs, so that the checkers treat each
// incarnation of it as a separate topic. It modifies logs in place. begins holds the creation time
// of each incarnation, oldest first, from [Now]. between is the interval at which messages were
// produced to each partition.
//
// A delivery belongs to the newest incarnation that can have reached its offset by that time. A
// message with a higher offset must have been prefetched from an earlier incarnation. A finished
// message belongs to the incarnation that delivered it. NameLives does not rename the topic in
// [ProcessLog.Holdings], because a claim can outlive its topic.
func NameLives(logs []ProcessLog, topic string, begins []int64, between time.Duration) {
	for i := range logs {
		l := &logs[i]
		type message struct {
			partition int32
			token     int64
			offset    int64
		}
		type hand struct {
			at   int64
			life int
		}
		handed := map[message][]hand{}
		for k := range l.Handouts {
			h := &l.Handouts[k]
			if h.Topic != topic {
				continue
			}
			life := lifeAt(begins, h.After, h.First, between)
			for o := h.First; o <= h.Last; o++ {
				m := message{h.Partition, h.Token, o}
				handed[m] = append(handed[m], hand{h.After, life})
			}
			h.Topic = NameOfLife(topic, life)
		}
		rename := func(fs []Finish) {
			for k := range fs {
				f := &fs[k]
				if f.Topic != topic {
					continue
				}
				life := lifeAt(begins, f.At, f.First, between)
				for _, h := range handed[message{f.Partition, f.Token, f.First}] {
					if h.at <= f.At {
						life = h.life
					}
				}
				f.Topic = NameOfLife(topic, life)
			}
		}
		l.Finishes, l.Refusals = slices.Clone(l.Finishes), slices.Clone(l.Refusals)
		rename(l.Finishes)
		rename(l.Refusals)
	}
}

// NameOfLife returns the name that [NameLives] uses for an incarnation of a topic, such as
// "orders#1". Incarnations are numbered from 0.
func NameOfLife(topic string, life int) string { return fmt.Sprintf("%s#%d", topic, life) }

// lifeAt is the newest life in which an offset can have been handed out by a time.
func lifeAt(begins []int64, at, offset int64, between time.Duration) int {
	life := 0
	for n, begun := range begins {
		if n == 0 || at >= begun && offset <= 20+2*(at-begun)/between.Nanoseconds() {
			life = n
		}
	}
	return life
}
