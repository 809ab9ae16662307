package audit

import (
	"fmt"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// describeControl says who gave an operator's command, and why.
func describeControl(c extension.Control, member string) string {
	target := keyName(c.Key)
	if c.NamesClient() {
		target = c.Client
	} else if c.Kind == extension.Skip {
		target = fmt.Sprintf("offset %d of %s", c.Offset, target)
	}
	return fmt.Sprintf("%s %ss %s%s, through %s", c.By, c.Verb(), target, reasonOf(c), member)
}

func reasonOf(c extension.Control) string {
	if c.Reason == "" {
		return ""
	}
	return " (" + c.Reason + ")"
}

// addControl adds a Change for the record if it is an accepted operator command.
func (a *Audit) addControl(rec *lease.Record) {
	c, ok := extension.ParseControl(rec)
	if !ok || a.log.Extension().Controls().Latest() != rec.Offset {
		return
	}
	change := Change{Kind: c.Verb(), Topic: c.Key.Topic, Partition: c.Key.Partition, Client: c.Client, By: c.By, Reason: c.Reason, Offset: lease.NoProgress}
	if c.NamesClient() {
		change.Partition = lease.WholeTopic
	} else if c.Kind == extension.Skip {
		change.Offset = c.Offset
	}
	a.entry.Changes = append(a.entry.Changes, change)
}
