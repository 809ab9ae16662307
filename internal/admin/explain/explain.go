// Package explain puts the findings of package diagnose into words: a text, advice and a command, for the
// users of the library or of "marshal forward". No code reads those words again, so any of them may change.
package explain

import (
	"cmp"
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/forwarding"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Problem is a finding in words. The root package documents the fields.
type Problem struct {
	Code, Severity        string
	Topic                 string
	Partition             int32
	Client                string
	Offset                int64
	Text, Advice, Command string
}

// teller describes one finding.
type teller struct {
	*diagnose.Finding
	group  string
	now    time.Time
	quoted forwarding.Fault // the one that the text names
}

// Finding describes a finding of a group at the time now.
func Finding(f *diagnose.Finding, group string, now time.Time) Problem {
	t := &teller{Finding: f, group: group, now: now}
	p := Problem{Code: f.Code.String(), Severity: f.Severity, Topic: f.Key.Topic, Partition: f.Key.Partition, Offset: f.Offset, Command: t.command()}
	if f.Member != nil {
		p.Client = f.Member.Client
	}
	p.Text, p.Advice = t.words()
	if ours := f.Affected.Select(func(c *diagnose.Condition) bool { return c.Owner.Forwarder }); f.Forwarders {
		p.Advice = cmp.Or(t.forwarderAdvice(ours), p.Advice)
	} else if len(ours) > 0 { // library workers share the problem
		p.Advice += " For the forwarders: " + t.forwarderAdvice(ours)
	}
	return p
}

// words returns the text, and the advice for the users of the library.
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
func Attribution(by, reason string, ago time.Duration) string {
	return fmt.Sprintf("by %s %v ago", by, ago) + optional(reason != "", " ("+reason+")")
}
