package audit

import "github.com/kafka-marshal/marshal/internal/protocol/lease"

// Change is one effect of a record, in structured form. Fields that do not apply are zero, except
// that Offset is -1.
type Change struct {
	Kind      string
	Topic     string
	Partition int32  // lease.WholeTopic also if there is no Topic
	Client    string // of the affected instance
	Instance  string
	By        string // the other party: the holder, the previous owner or the evicting instance
	Epoch     int64
	Offset    int64 // the next offset to read
	Reason    string
}

var changeNames = [...]string{
	lease.Joined: "joined", lease.Interested: "wants", lease.Left: "left", lease.Parked: "parked", lease.Evicted: "evicted", lease.Granted: "granted",
	lease.Held: "held", lease.Refused: "refused", lease.Released: "released", lease.HandedOver: "handed_over", lease.TakenOver: "taken_over",
	lease.Progressed: "progress", lease.Marked: "unfit", lease.Unmarked: "fit", lease.Sought: "sought", lease.Rebased: "rebased",
	lease.Announced: "announced", lease.Ignored: "ignored", lease.Newer: "newer",
}

// reasons holds the values of Change.Reason. Programs match them, so they must not change.
var reasons = [...]string{
	lease.AuthorUnknown: "its author is not a member", lease.AuthorEnded: "its author had ended", lease.AuthorParked: "its author is parked",
	lease.OtherTopic: "it was written for another log", lease.Echo: "a copy, or it came late", lease.Malformed: "it cannot be meant",
	lease.NotHeld: "its author does not hold it", lease.OldEpoch: "its author holds it under another epoch", lease.Behind: "it stands further on",
	lease.OldTopic: "the topic was recreated since", lease.HeldByOther: "held", lease.AtomicPartner: "another key of the same claim was refused",
	lease.NotSuccessor: "the successor may not have it", lease.TargetUnknown: "it is not known", lease.TargetEnded: "it had ended",
	lease.TargetSelf: "it is the author", lease.RenewedSince: "it has been heard of since", lease.NoTakeover: "it may not be replaced",
	lease.BaseNotEmpty: "there are records that its author had not read", lease.TooMany: "a limit of the group's size", lease.OldOffset: "its offset is old",
}

// changes appends the effects of the current record, one for each key.
func (a *Audit) changes(into []Change) []Change {
	w := a.log.World()
	for i := range a.events {
		e := &a.events[i]
		if e.Kind == lease.Renewed {
			continue
		}
		c := Change{Kind: changeNames[e.Kind], Partition: lease.WholeTopic, Epoch: e.Epoch, Offset: lease.NoProgress, Reason: reasons[e.Reason]}
		if e.Key.Topic != "" {
			c.Topic, c.Partition = e.Key.Topic, e.Key.Partition
		}
		if !e.Instance.IsZero() {
			m, _ := a.authors.find(e.Instance)
			c.Client, c.Instance = m.client, e.Instance.String()
		}
		if !e.By.IsZero() {
			c.By = e.By.String()
		}
		if e.Kind == lease.Progressed || e.Kind == lease.Sought {
			c.Offset = e.Next
		}
		into = append(into, c)
		if e.Kind != lease.Parked {
			continue
		}
		for k, l := range w.HeldBy(e.Instance) {
			kept := c
			kept.Kind, kept.Topic, kept.Partition, kept.Epoch = "kept", k.Topic, k.Partition, l.Epoch
			into = append(into, kept)
		}
	}
	return into
}
