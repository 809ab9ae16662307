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
		type delivery struct {
			at          int64
			incarnation int
		}
		delivered := map[message][]delivery{}
		for k := range l.Handouts {
			h := &l.Handouts[k]
			if h.Topic != topic {
				continue
			}
			incarnation := incarnationAt(begins, h.After, h.First, between)
			for o := h.First; o <= h.Last; o++ {
				m := message{h.Partition, h.Token, o}
				delivered[m] = append(delivered[m], delivery{h.After, incarnation})
			}
			h.Topic = NameOfLife(topic, incarnation)
		}
		rename := func(fs []Finish) {
			for k := range fs {
				f := &fs[k]
				if f.Topic != topic {
					continue
				}
				incarnation := incarnationAt(begins, f.At, f.First, between)
				for _, h := range delivered[message{f.Partition, f.Token, f.First}] {
					if h.at <= f.At {
						incarnation = h.incarnation
					}
				}
				f.Topic = NameOfLife(topic, incarnation)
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

// incarnationAt returns the newest incarnation of a topic that can have reached offset by the given time.
func incarnationAt(begins []int64, at, offset int64, between time.Duration) int {
	incarnation := 0
	for n, begun := range begins {
		if n == 0 || at >= begun && offset <= 20+2*(at-begun)/between.Nanoseconds() {
			incarnation = n
		}
	}
	return incarnation
}
