package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/kafka"
)

const aboutState = `
Shows the members of one group or of all groups, and each partition's owner, epoch, committed
offset (NEXT) and lag. UNFINISHED leaves out the messages that Run has finished above that offset.
LAG TIME is the age of the oldest unfinished message; it needs Read on the topic. WHY explains a
partition that is held back; marshal why says more. A value of -1 means unknown.
With -at, it shows the group as it was then. The command writes nothing to Kafka.

A member's STATE compares the broker's timestamps with the local clock:
  alive     its heartbeats arrive
  silent    no heartbeat for two fifths of its lease
  overdue   no heartbeat for its whole lease; the other members will evict it
  parked    stopped; its partitions are reserved for a restart with the same client id
  replaced  the restarted process has taken over its partitions

With -o json, the output is an array of groups:
  "group", "offset"             the name, and the offset of the newest coordination record
  "time"                        the time that the state describes
  "foreign"                     always 0; marshal verify finds records from non-members
  "pauses", "drains"            the operators' requests, with "by", "reason" and "since";
                                "except" lists the resumed partitions of a paused topic
  "notices"                     why a group-wide feature is not in effect
  "problems"                    what marshal why finds: "code", "severity", "text", "advice",
                                "command", and the topic, partition, client and offset concerned
  "unreadable"                  why the state is unknown
  "instances", "keys"           the members and the partitions, with the fields below

JSON fields of a member:
  "instance", "client", "host"  its identity
  "status", "parked", "overdue" see STATE
  "ttl_ns", "last_heartbeat"    its lease, and the broker's time of its last heartbeat
  "claims"                      the number of partitions or whole topics it owns
  "in_flight", "lag"            as of its last heartbeat
  "legacy"                      its release is too old for pause, drain and skip
  "drained"                     marshal drain applies to it
  "omitted_conditions"          the number of conditions that exceeded the size limit
  "silent_ns", "suspended"      always -1 and false; only a member can measure them

JSON fields of a partition:
  "topic", "partition"          the partition is -1 for a topic claimed as a whole
  "instance", "client"          the owner; without "instance", "client" is the last owner
  "epoch", "token"              the claim's epoch and fencing token
  "next", "parts"               the committed offset; for a whole topic, one per partition
  "end", "lag"                  the end offset and the lag; summed for a whole topic
  "unfinished", "lag_ns"        see UNFINISHED and LAG TIME; the sum and the maximum for a whole topic
  "part_unfinished", "part_lag_ns"  for a whole topic, the same for each partition
  "ends"                        for a whole topic, the end offset of each partition
  "rate", "busy"                with BalanceByLoad, messages per second and busy handlers
  "dropped"                     the group has stopped reading the topic, so that marshal groups and
                                marshal why do not count it
  "group_paused"                marshal pause applies to it
  "conditions"                  the owner's reports: "kind", "offset", "since", "reason",
                                "attempts", "failing" (messages), "full" (delivery has stopped)
  "why"                         see WHY
"pending", "paused", "draining", "stalled_ns" and "failed" appear only in the owner's own State.

To alert on unowned partitions, run the command twice, two leases apart, and compare.

Exit code 0: success, 1: the output could not be written, 2: usage error,
3: the brokers or the coordination topic could not be read, or the group does not exist.
`

func state(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	t := newTool("state", aboutState, stdout, stderr)
	group := t.flags.String("group", "", "`name` of the group; all groups if omitted")
	when := t.flags.String("at", "", "show the state at this `time`, as in 2006-01-02T15:04:05Z, or this long ago, as in 15m")
	if err := t.parse(args); err != nil {
		return err
	}
	var at time.Time
	if isSet(t.flags, "at") {
		var err error
		if at, err = t.pastTime(*when); err != nil {
			return err
		}
	}
	return t.withAdmin(ctx, func(ctx context.Context, admin *marshal.Admin) error {
		names := []string{*group}
		if *group == "" {
			list, err := admin.Groups(ctx)
			if err != nil {
				return queryError(err)
			}
			t.noteMissing(list)
			names = list.Names
		}
		states, err := t.statesOf(ctx, admin, names, at)
		if err != nil {
			return err
		}
		for i := range states {
			t.completeAdvice(states[i].Problems)
		}
		if !at.IsZero() && !t.json() {
			fmt.Fprintf(stdout, "State at %s (%s); END and LAG are estimated from message timestamps.\n\n", at.Format("2006-01-02T15:04:05.000Z07:00"), ago(time.Now(), at))
		}
		if err := t.printGroups(states); err != nil {
			return err
		}
		if *group != "" && states[0].Unreadable != "" {
			return unreadableGroup(&states[0])
		}
		return nil
	})
}

func unreadableGroup(s *marshal.GroupState) error {
	return &unreadableError{fmt.Errorf("group %s: %s", printable(s.Group), s.Unreadable)}
}

// statesOf reads the states of groups.
func (t *tool) statesOf(ctx context.Context, admin *marshal.Admin, names []string, at time.Time) ([]marshal.GroupState, error) {
	states := make([]marshal.GroupState, len(names))
	return states, readStates(ctx, admin, names, at, groupReaders(len(names), t.dialTime), func(_, i int, s *marshal.GroupState) { states[i] = *s })
}

// groupReaders returns how many groups to read at once. More readers hide the round trips to distant
// brokers, but each needs a connection and memory for a response. Reading a group takes about twice as
// many round trips as connecting, which took dialTime.
func groupReaders(groups int, dialTime time.Duration) int {
	const fewest, most, goal = 8, 32, 3 * time.Second
	return int(min(max(time.Duration(groups)*2*dialTime/goal, fewest), most))
}

// readStates reads the states of groups on several goroutines. Each calls use with its own number, the
// index of a name and that group's state.
func readStates(ctx context.Context, admin *marshal.Admin, names []string, at time.Time, readers int, use func(reader, i int, s *marshal.GroupState)) error {
	errs := make([]error, readers)
	var wg sync.WaitGroup
	for reader := range readers {
		wg.Go(func() {
			for i := reader; i < len(names); i += readers {
				s, err := admin.StateAt(ctx, names[i], at)
				if err != nil {
					errs[reader] = queryError(err)
					return
				}
				use(reader, i, &s)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

func (t *tool) printGroups(views []marshal.GroupState) error {
	if t.json() {
		return printJSON(t.stdout, views)
	}
	if len(views) == 0 {
		_, err := fmt.Fprintf(t.stdout, "no groups found in %s\n", *t.topic)
		return err
	}
	for i := range views {
		if i > 0 {
			fmt.Fprintln(t.stdout)
		}
		if err := printGroup(t.stdout, &views[i]); err != nil {
			return err
		}
	}
	return nil
}

// partitions gives the positions of a key's partitions.
func partitions(k *marshal.KeyState) (first int32, next []int64) {
	if k.Partition < 0 {
		return 0, k.Parts
	}
	return k.Partition, []int64{k.Next}
}

// client is a connection of the command's own, for what the library does not tell.
func (t *tool) client(ctx context.Context) (*kafka.Client, error) {
	client, err := kafka.Dial(ctx, "marshal-command", t.addresses(), t.saramaConfig(ctx))
	if err != nil {
		return nil, t.dialError(err)
	}
	return client, nil
}

func printGroup(w io.Writer, v *marshal.GroupState) error {
	if v.Unreadable != "" {
		_, err := fmt.Fprintf(w, "GROUP %s: state unknown: %s\n", printable(v.Group), v.Unreadable)
		return err
	}
	fmt.Fprintf(w, "GROUP %s, as of coordination offset %d\n", printable(v.Group), v.Offset)
	printRequests(w, &v.State)
	rows := [][]string{{"MEMBER", "INSTANCE", "HOST", "OWNS", "LAG", "IN FLIGHT", "LAST HEARTBEAT", "LEASE", "STATE"}}
	for _, i := range v.Instances {
		lag, inFlight := fmt.Sprint(i.Lag), fmt.Sprint(i.InFlight)
		if i.Parked { // what it last said is not so any more
			lag, inFlight = "-", "-"
		}
		rows = append(rows, []string{printable(i.Client), i.Instance, printable(i.Host), fmt.Sprint(i.Claims), lag, inFlight, ago(v.Time, i.LastHeartbeat), i.TTL.String(), standing(&i)})
	}
	if len(v.Instances) == 0 {
		fmt.Fprintln(w, "no members")
	} else if err := printTable(w, rows); err != nil {
		return err
	}
	if len(v.Keys) == 0 {
		_, err := fmt.Fprintln(w, "no partitions")
		return err
	}
	fmt.Fprintln(w)
	rows = [][]string{{"TOPIC", "PARTITION", "OWNER", "INSTANCE", "EPOCH", "NEXT", "END", "LAG", "UNFINISHED", "LAG TIME", "WHY"}}
	for i := range v.Keys {
		rows = append(rows, keyRow(&v.Keys[i]))
	}
	return printTable(w, rows)
}

// standing returns a member's STATE.
func standing(i *marshal.InstanceState) string {
	text := i.Status
	switch {
	case i.Status == "overdue":
		text = "overdue: lease expired"
	case i.Status == "parked" && i.Overdue:
		text = "parked, overdue"
	case i.Status == "parked":
		text = "parked: partitions reserved for its restart"
	case i.Status == "replaced":
		text = "replaced after a restart"
	}
	if i.Drained {
		text += ", drained"
	}
	if i.Legacy {
		text += ", old release"
	}
	return text
}

// printRequests prints the pauses, drains and notices of a group.
func printRequests(w io.Writer, s *marshal.State) {
	request := func(what, by, reason string, since time.Time) {
		line := fmt.Sprintf("%s by %s at %s", what, by, since.UTC().Format(time.RFC3339))
		if reason != "" {
			line += ": " + reason
		}
		fmt.Fprintln(w, printable(line))
	}
	for _, p := range s.Pauses {
		what := "PAUSED " + keyName(p.Topic, p.Partition)
		if len(p.Except) > 0 {
			what += fmt.Sprint(" except partitions ", p.Except)
		}
		request(what, p.By, p.Reason, p.Since)
	}
	for _, d := range s.Drains {
		request("DRAINED "+d.Client, d.By, d.Reason, d.Since)
	}
	for _, notice := range s.Notices {
		fmt.Fprintln(w, "NOTICE", printable(notice))
	}
}

// keyNotes returns a partition's WHY.
func keyNotes(k *marshal.KeyLag) string {
	var notes []string
	if k.Why != "" {
		notes = append(notes, k.Why)
	}
	if k.Dropped {
		notes = append(notes, "dropped, so its lag does not count")
	}
	if k.GroupPaused {
		notes = append(notes, "paused by an operator")
	}
	for _, c := range k.Conditions[:min(len(k.Conditions), mostParts)] {
		if k.Partition < 0 {
			notes = append(notes, fmt.Sprintf("partition %d %v", c.Partition, c))
		} else {
			notes = append(notes, c.String())
		}
	}
	return printable(strings.Join(notes, "; "))
}

// mostParts is of how many partitions of a whole topic the table shows the position.
const mostParts = 8

func keyRow(v *marshal.KeyLag) []string {
	partition, next := fmt.Sprint(v.Partition), fmt.Sprint(v.Next)
	if v.Partition < 0 {
		partition, next = "all", strings.Trim(fmt.Sprint(v.Parts[:min(len(v.Parts), mostParts)]), "[]")
		if len(v.Parts) > mostParts {
			next += " …"
		}
	}
	holder, instance, epoch := printable(v.Client), v.Instance, fmt.Sprint(v.Epoch)
	if v.Instance == "" {
		holder, instance, epoch = "-", "-", "-"
	}
	return []string{
		printable(v.Topic), partition, holder, instance, epoch, next, fmt.Sprint(v.End), fmt.Sprint(v.Lag),
		fmt.Sprint(v.Unfinished), lagTime(v.LagTime, "-1"), keyNotes(v),
	}
}

// lagTime rounds the age of a message to seconds.
func lagTime(d time.Duration, unknown string) string {
	if d < 0 {
		return unknown
	}
	return d.Round(time.Second).String()
}

// ago says how long ago something was.
func ago(now, then time.Time) string {
	d := max(0, now.Sub(then))
	if d < time.Second {
		return d.Round(time.Millisecond).String() + " ago"
	}
	return d.Round(time.Second).String() + " ago"
}

// pastTime parses the value of -at: a time, or a duration before now.
func (t *tool) pastTime(value string) (time.Time, error) {
	if d, ok := parseDuration(value); ok {
		return time.Now().Add(-d.Abs()), nil
	}
	m, err := t.requireMoment("at", value, momentForms)
	if err == nil && m.at.After(time.Now()) {
		err = usagef("-at %s is in the future; it is now %s", value, time.Now().UTC().Format(time.RFC3339))
	}
	return m.at, err
}
