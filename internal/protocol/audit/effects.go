package audit

import (
	"fmt"
	"strconv"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// explanations holds the text for each reason why a record was refused or ignored.
var explanations = [len(reasons)]string{
	lease.AuthorUnknown: "the author is not a member",
	lease.AuthorEnded:   "the author had left or been evicted",
	lease.AuthorParked:  "the author had stopped for a restart",
	lease.OtherTopic:    "written for another coordination topic",
	lease.Echo:          "duplicate or late record",
	lease.Malformed:     "malformed record",
	lease.NotHeld:       "the author is not the owner",
	lease.OldEpoch:      "the author owns it under another epoch",
	lease.Behind:        "a higher offset is already committed",
	lease.OldTopic:      "the topic has been re-created",
	lease.HeldByOther:   "owned by another member",
	lease.AtomicPartner: "another partition of the same claim was refused",
	lease.NotSuccessor:  "the successor is not eligible",
	lease.TargetUnknown: "it is not a member",
	lease.TargetEnded:   "it had already left or been evicted",
	lease.TargetSelf:    "a member cannot evict itself",
	lease.RenewedSince:  "it has renewed its lease",
	lease.NoTakeover:    "the author may not replace it",
	lease.BaseNotEmpty:  "the author had not read all earlier records",
	lease.TooMany:       "the group has reached a size limit",
	lease.OldOffset:     "this offset was already applied",
}

// effect is a group of events of one record that differ only in key, epoch and offset.
type effect struct {
	of   lease.Event // the fields that the events share
	keys keyList
}

// effects appends a description of the current record's effects, in order. Keys with the same
// effect share a line.
func (a *Audit) effects(lines []string) []string {
	var groups []effect
	for i := range a.events {
		e := &a.events[i]
		if e.Kind == lease.Renewed {
			continue
		}
		of := lease.Event{Kind: e.Kind, Reason: e.Reason, Instance: e.Instance, By: e.By}
		n := len(groups) - 1
		for n >= 0 && groups[n].of != of {
			n--
		}
		if n < 0 {
			groups = append(groups, effect{of: of})
			n = len(groups) - 1
		}
		if e.Key == (lease.Key{}) {
			continue
		}
		note := ""
		switch e.Kind {
		case lease.Progressed:
			note = " at " + strconv.FormatInt(e.Next, 10)
		case lease.Sought:
			note = " to " + strconv.FormatInt(e.Next, 10)
		}
		groups[n].keys.add(e.Key, note)
	}
	for i := range groups {
		lines = append(lines, a.effect(&groups[i]))
	}
	return lines
}

func (a *Audit) effect(g *effect) string {
	e, keys := &g.of, g.keys.String()
	if e.Kind == lease.Progressed { // the most common case
		return "committed: " + keys
	}
	who := a.name(e.Instance)
	switch e.Kind {
	case lease.Joined:
		return who + " is a member"
	case lease.Interested:
		return "subscription updated"
	case lease.Left:
		return who + " has left"
	case lease.Parked:
		return who + " has stopped: its partitions are reserved for the same client ID"
	case lease.Evicted:
		if a.takeover {
			return fmt.Sprintf("%s is replaced by %s", who, a.name(e.By))
		}
		return fmt.Sprintf("%s is evicted by %s", who, a.name(e.By))
	case lease.Granted:
		if !e.By.IsZero() {
			return fmt.Sprintf("granted to %s, from its previous instance %v: %s", who, e.By, keys)
		}
		return fmt.Sprintf("granted to %s: %s", who, keys)
	case lease.Held:
		return "already owned: " + keys
	case lease.Refused:
		if e.By.IsZero() {
			return fmt.Sprintf("refused, %s: %s", explanations[e.Reason], keys)
		}
		return fmt.Sprintf("refused, owned by %s: %s", a.name(e.By), keys)
	case lease.Released:
		return "released: " + keys
	case lease.HandedOver:
		return fmt.Sprintf("handed over to %s: %s", who, keys)
	case lease.TakenOver:
		return fmt.Sprintf("taken over by %s from its previous instance %v: %s", who, e.By, keys)
	case lease.Marked:
		return who + " is avoided as the owner of: " + keys
	case lease.Unmarked:
		return who + " is eligible again for: " + keys
	case lease.Sought:
		if e.Instance.IsZero() {
			return "offset set, no owner: " + keys
		}
		return fmt.Sprintf("offset set, %s restarts there: %s", who, keys)
	case lease.Rebased:
		return "the group is reset: no members, no committed offsets"
	case lease.Announced:
		return "announces a snapshot"
	case lease.Newer:
		return "unknown effect, so later records cannot be checked: use a newer program"
	case lease.Ignored:
		if keys != "" {
			return fmt.Sprintf("ignored, %s: %s", explanations[e.Reason], keys)
		}
		if e.Reason >= lease.TargetUnknown && e.Reason <= lease.NoTakeover {
			return fmt.Sprintf("%s is not evicted: %s", who, explanations[e.Reason])
		}
		return "ignored: " + explanations[e.Reason]
	}
	return ""
}
