package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/admin/explain"
	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

// reportNoMatch describes a search that has selected no dead letter and ended with err. It returns the
// lines for stdout, which start with subject. With -json or an error, the hint goes to stderr instead.
func (t *letterTool) reportNoMatch(ctx context.Context, admin *marshal.Admin, subject string, err error) []string {
	if missing, ok := errors.AsType[*marshal.NotFoundError](err); err != nil && (!ok || missing.Kind == "group") {
		return nil
	}
	total, hint := t.findNearest(ctx, admin)
	lines := []string{fmt.Sprintf("%s %s has no waiting dead letters%s.", subject, printable(t.group), t.matching())}
	if total > 0 {
		lines = append([]string{fmt.Sprintf("%s %s has 0 of %s%s.", subject, printable(t.group), count(total, "waiting dead letter"), t.matching())}, hint...)
	}
	if err == nil && !t.json() {
		return lines
	}
	if total > 0 {
		t.notef("the filters match 0 of %s.\n%s", count(total, "waiting dead letter"), strings.Join(hint, "\n"))
	}
	return nil
}

// findNearest reads the waiting dead letters without the filter. It returns their number, and lines that
// suggest a filter. The number is 0 if they cannot be read, which must not change the command's result.
func (t *letterTool) findNearest(ctx context.Context, admin *marshal.Admin) (total int, hint []string) {
	if !t.isFiltered() {
		return 0, nil
	}
	nearest, namesLetterTopic := deadletters.NewNearest(deadletters.Filter(t.filter)), false
	for l, err := range admin.DeadLetters(ctx, t.group, marshal.DeadLetterFilter{DeadLetterTopic: t.filter.DeadLetterTopic}) {
		if err != nil {
			return 0, nil
		}
		w := deadletters.Waiting{Record: &l.Record}
		w.Source, w.Error = originOf(l), l.Error
		nearest.Add(w)
		namesLetterTopic = namesLetterTopic || l.Record.Topic == t.filter.Topic
	}
	f := nearest.Filter()
	if namesLetterTopic && f.Topic != t.filter.Topic {
		hint = append(hint, "-topic names the topic of the message that failed, and "+printable(t.filter.Topic)+" is the dead-letter topic.")
	}
	if string(f.Key) != string(t.filter.Key) && strings.ContainsAny(t.key, "*?%") {
		hint = append(hint, "-key takes one whole key, and has no wildcards.")
	}
	if f.Error != t.filter.Error {
		hint = append(hint, "-error is case-sensitive, and its only wildcard is *.")
	}
	// The suggestion is a dry run, because it selects something other than what was asked for.
	command := "marshal " + t.flags.Name()
	if t.flags.Name() != "deadletters" {
		command += " -n"
	}
	flags := filterAsFlags(f)
	if flags == "" && t.flags.Name() == "discard" {
		flags = " -all"
	}
	if f.DeadLetterTopic != "" {
		flags += explain.Flag("dead-letter-topic", f.DeadLetterTopic)
	}
	return nearest.Total, append(hint, "The nearest filter that matches: "+command+explain.Flag("group", t.group)+flags+t.connectionFlags())
}

// filterAsFlags returns the flags for a filter's conditions.
func filterAsFlags(f deadletters.Filter) (flags string) {
	add := func(name, value string) {
		if value != "" {
			flags += explain.Flag(name, value)
		}
	}
	add("topic", f.Topic)
	for _, p := range f.Partitions {
		add("partition", fmt.Sprint(p))
	}
	if f.Topic != "" && len(f.Partitions) > 0 { // -offset needs them
		for _, offset := range f.Offsets {
			add("offset", fmt.Sprint(offset))
		}
	}
	add("key", escape(string(f.Key)))
	if strings.Trim(f.Error, "*") != "" { // otherwise it matches any error
		add("error", escape(f.Error))
	}
	if !f.Since.IsZero() {
		add("since", f.Since.UTC().Format(time.RFC3339Nano))
	}
	if !f.Until.IsZero() {
		add("until", f.Until.UTC().Format(time.RFC3339Nano))
	}
	return flags
}

func originOf(l *marshal.DeadLetter) deadletter.Origin {
	return deadletter.Origin{Topic: l.Topic, Partition: l.Partition, Offset: l.Offset}
}
