// Package explain puts the findings of package diagnose into words: a text, advice and a command, for the
// users of the library or of "marshal forward". No code reads those words again, so any of them may change.
package explain

import (
	"cmp"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// teller describes one finding.
type teller struct {
	*diagnose.Finding
	group  string
	now    time.Time
	quoted forwarding.Fault // the one that the text names
}

// Finding describes a finding of a group at the time now.
func Finding(f *diagnose.Finding, group string, now time.Time) (text, advice, command string) {
	t := &teller{Finding: f, group: group, now: now}
	text, advice = t.words()
	if ours := f.Affected.Select(func(c *diagnose.Condition) bool { return c.Owner.Forwarder }); f.Forwarders {
		advice = cmp.Or(t.forwarderAdvice(ours), advice)
	} else if len(ours) > 0 { // library workers share the problem
		advice += " For the forwarders: " + t.forwarderAdvice(ours)
	}
	return text, advice, t.command()
}

// words returns the text and the advice. For failing messages, that advice is only for the users of the library.
func (t *teller) words() (text, advice string) {
	switch {
	case len(t.Conditions) > 0 && t.Conditions[0].Common == t.Finding:
		return t.withRemarks(t.commonCause())
	case len(t.Conditions) > 0:
		return t.withRemarks(t.condition(t.Example))
	case t.Key.Topic != "":
		return t.partition()
	}
	return t.member()
}

// say chooses between the words for the library's users and for a forwarder's.
func (t *teller) say(library, forwarder string) string {
	return choose(t.Forwarders, forwarder, library)
}

func choose(condition bool, yes, no string) string {
	if condition {
		return yes
	}
	return no
}

// optional returns text if the condition holds.
func optional(condition bool, text string) string { return choose(condition, text, "") }

func name(partition lease.Key) string {
	return fmt.Sprintf("%s/%d", partition.Topic, partition.Partition)
}

// seconds rounds a duration for display.
func seconds(d time.Duration) time.Duration { return max(d, 0).Round(time.Second) }

// since returns how long ago a time in Unix milliseconds was.
func since(unixMilli int64, now time.Time) time.Duration {
	return seconds(now.Sub(time.UnixMilli(unixMilli)))
}

// Attribution says who asked for a pause or a drain, how long ago, and why.
func Attribution(c extension.Control, now time.Time) string {
	return fmt.Sprintf("by %s %v ago", c.By, since(c.Time, now)) + optional(c.Reason != "", " ("+c.Reason+")")
}
