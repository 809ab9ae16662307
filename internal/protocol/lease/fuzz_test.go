package lease

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

// runLog calls checkLog, and fails the test if that finds a fault. It returns how often each kind of
// event, and each reason for refusing a record, occurred.
func runLog(t testing.TB, input []byte) map[string]int {
	occurred, trace, err := checkLog(input)
	require.NoError(t, err, "%s", tail(trace))
	return occurred
}

// checkLog generates a sequence of records from input, and applies each to a World and to the model.
// After each record it checks that the World equals the model, survives encoding and cloning, and keeps
// the invariants on owners, offsets and epochs (S2, S4, S5 and S6 in docs/contributing/protocol.md
// §9). It returns how often each kind of event and each reason for a refusal occurred, a trace of the
// records, and the first fault. The error starts with the name of the check.
func checkLog(input []byte) (occurred map[string]int, trace []string, err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v", r)
		}
	}()
	src := newSource(input)
	w, m := NewWorld(TopicID{9}), newModel(TopicID{9})
	occurred = map[string]int{}
	before := observeState(w)
	for err == nil && !src.done() {
		rec := src.record(w)
		trace = append(trace, show(&rec))
		old := w.Clone()
		oldBytes := w.AppendBinary(nil)
		events := w.Apply(&rec, nil)
		m.apply(&rec)
		for _, e := range events {
			occurred[eventNames[e.Kind]]++
			occurred[reasonNames[e.Reason]]++
		}
		after := observeState(w)
		err = cmp.Or(checkStep(before, after, &rec, events), checkWorld(w), checkCopy(w, old, oldBytes, &rec, events), checkModel(w, m))
		before = after
	}
	return occurred, trace, err
}

// checkCopy checks old, a clone taken before rec was applied to w. The clone must not have changed with
// w, and applying rec to it must have the same result. Version must change exactly when an input of the
// assignment changes.
func checkCopy(w, old *World, oldBytes []byte, rec *Record, events []Event) error {
	if !bytes.Equal(oldBytes, old.AppendBinary(nil)) {
		return errors.New("copy: the clone changed with its original")
	}
	if (w.Version() == old.Version()) != (dumpAssignmentInputs(w) == dumpAssignmentInputs(old)) {
		return errors.New("version: Version and the inputs of the assignment did not change together")
	}
	if again := old.Apply(rec, nil); !slices.Equal(events, again) || old.Digest() != w.Digest() {
		return errors.New("copy: the record had a different effect on the clone")
	}
	return nil
}

func checkModel(w *World, m *model) error {
	got, want := dumpWorld(w, someIDs, slices.Concat(someKeys, otherKeys), someTopics), m.dump(someTopics)
	if got != want {
		return fmt.Errorf("model: the world is\n%s\nand should be\n%s", got, want)
	}
	return nil
}

// show formats a record with only the fields that its kind uses.
func show(r *Record) string {
	content := map[Kind]any{
		KindJoin: r.Join, KindHeartbeat: r.Heartbeat, KindClaim: r.Claim, KindRelease: r.Release, KindLeave: []any{r.Leave, r.Release},
		KindEvict: r.Evict, KindDirective: r.Directive, KindBase: r.Base,
	}
	return fmt.Sprintf("%d: kind %d by %s seq %d %+v", r.Offset, r.Kind, name(r.Instance), r.Seq, content[r.Kind])
}

func tail(trace []string) string {
	var b bytes.Buffer
	for _, line := range trace[max(0, len(trace)-12):] {
		b.WriteString(line + "\n")
	}
	return b.String()
}

// dumpAssignmentInputs returns everything that the assignment depends on, as text. Version must change
// exactly when this text does.
func dumpAssignmentInputs(w *World) string {
	var b strings.Builder
	for in := range w.Instances() {
		unheard := false
		for o := range w.Instances() {
			unheard = unheard || in.Status == Alive && o.Status == Alive && o.Client == in.Client && o.FirstJoin > in.Renewed
		}
		fmt.Fprintln(&b, in.ID[:], in.Client, in.Host, in.TTL, in.MaxVersion, in.Status, in.FirstJoin, in.Interests, in.Pinned, unheard)
		for _, k := range someKeys {
			fmt.Fprintln(&b, w.Unfit(in.ID, k))
		}
	}
	for k, l := range w.Leases() {
		fmt.Fprintln(&b, k, l)
	}
	return b.String()
}

// observedState is a copy of a World's leases, committed offsets and instances, read through its
// exported methods. checkStep compares the copies from before and after a record.
type observedState struct {
	last      int64
	leases    map[Key]Lease
	progress  map[Key]Progress
	instances map[InstanceID]Instance
}

func observeState(w *World) observedState {
	im := observedState{w.Last(), map[Key]Lease{}, map[Key]Progress{}, map[InstanceID]Instance{}}
	maps.Insert(im.leases, w.Leases())
	maps.Insert(im.progress, w.AllProgress())
	for _, id := range someIDs {
		if in := w.Instance(id); in != nil {
			im.instances[id] = *in
		}
	}
	return im
}

// checkStep checks that one record made only the changes that the invariants allow. It does not depend
// on how Apply works.
func checkStep(before, after observedState, rec *Record, events []Event) error {
	if rec.Kind == KindBase && len(after.instances) == 0 {
		return nil
	}
	author := rec.Instance
	for k, l := range after.leases {
		old, was := before.leases[k]
		switch {
		case was && old == l:
		case l.Epoch != rec.Offset:
			return fmt.Errorf("S5: lease on %v with epoch %d, by a record at %d", k, l.Epoch, rec.Offset)
		case was && old.Epoch >= l.Epoch:
			return fmt.Errorf("S5: epoch of %v went from %d to %d", k, old.Epoch, l.Epoch)
		case was && old.Instance != l.Instance && old.Instance != author && rec.Kind != KindEvict && before.instances[old.Instance].Status != IsParked:
			return fmt.Errorf("S6: %v was taken from %v by a record that is neither its own nor an Evict", k, old.Instance)
		}
	}
	for k, old := range before.leases {
		if _, is := after.leases[k]; !is && old.Instance != author && rec.Kind != KindEvict && before.instances[old.Instance].Status != IsParked {
			return fmt.Errorf("S6: %v was freed by another instance's record", k)
		}
	}
	for k, old := range before.progress {
		p, is := after.progress[k]
		switch {
		case !is:
			return fmt.Errorf("S4: progress of %v is gone", k)
		case p.Epoch < old.Epoch:
			return fmt.Errorf("S5: last epoch of %v went from %d to %d", k, old.Epoch, p.Epoch)
		case rec.Kind == KindDirective || p.Next == old.Next && p.TopicID == old.TopicID:
		case p.TopicID == old.TopicID && p.Next < old.Next:
			return fmt.Errorf("S4: progress of %v went from %d to %d", k, old.Next, p.Next)
		case before.leases[k].Instance != author && before.leases[Key{k.Topic, WholeTopic}].Instance != author:
			return fmt.Errorf("S6: progress of %v was changed by an instance that does not hold it", k)
		}
		if len(p.Replaced) > MaxReplaced {
			return fmt.Errorf("S4: %d replaced topic ids of %v", len(p.Replaced), k)
		}
	}
	for id, in := range after.instances {
		old, was := before.instances[id]
		switch {
		case id == author:
		case !was:
			return fmt.Errorf("S6: %v was created by another instance's record", id)
		case in.Status != old.Status && rec.Kind != KindEvict:
			return fmt.Errorf("S6: the status of %v was changed by another instance's record", id)
		case in.Status != Ended && (in.Renewed != old.Renewed || in.Seq != old.Seq):
			return fmt.Errorf("S6: %v was renewed by another instance's record", id)
		}
	}
	return checkEvents(before, after, events)
}

// checkEvents checks that the events report exactly the leases that changed.
func checkEvents(before, after observedState, events []Event) error {
	fromEvents := map[Key]Lease{}
	maps.Copy(fromEvents, before.leases)
	for _, e := range events {
		switch e.Kind {
		case Granted, HandedOver, TakenOver:
			fromEvents[e.Key] = Lease{e.Instance, e.Epoch}
		case Released:
			if fromEvents[e.Key] != (Lease{e.Instance, e.Epoch}) {
				return fmt.Errorf("event: %v released by %v, which did not hold it", e.Key, e.Instance)
			}
			delete(fromEvents, e.Key)
		case Sought:
			if e.Epoch == NoEpoch {
				break
			}
			if _, ok := fromEvents[e.Key]; ok {
				fromEvents[e.Key] = Lease{e.Instance, e.Epoch}
			} else {
				fromEvents[Key{e.Key.Topic, WholeTopic}] = Lease{e.Instance, e.Epoch}
			}
		}
	}
	for k, l := range fromEvents {
		if after.leases[k] != l {
			return fmt.Errorf("event: the events imply that the lease on %v is %v, but it is %v", k, l, after.leases[k])
		}
	}
	if len(fromEvents) != len(after.leases) {
		return fmt.Errorf("event: the events imply %d leases, but there are %d", len(fromEvents), len(after.leases))
	}
	return nil
}

func randomBytes(seed uint64, n int) []byte {
	rng := rand.New(rand.NewPCG(seed, 7))
	b := make([]byte, 0, n+8)
	for len(b) < n {
		b = binary.LittleEndian.AppendUint64(b, rng.Uint64())
	}
	return b[:n]
}

// Besides comparing with the model, this test checks that the random records produce every kind of
// event, and every reason for refusing or ignoring a record.
func TestWorldMatchesASimpleModelOnRandomRecords(t *testing.T) {
	occurred := map[string]int{}
	for seed := range rounds.Count(40, 10) {
		for what, n := range runLog(t, randomBytes(seed, 3000)) {
			occurred[what] += n
		}
	}
	t.Log(occurred)
	for _, what := range eventNames {
		assert.NotZero(t, occurred[what], "%s never happened", what)
	}
	for reason, what := range reasonNames {
		if reason != TooMany { // limits_test.go covers TooMany
			assert.NotZero(t, occurred[what], "%s was never a reason", what)
		}
	}
}

func FuzzApply(f *testing.F) {
	for seed := range uint64(8) {
		f.Add(randomBytes(seed, 500))
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		runLog(t, input[:min(len(input), 5000)])
	})
}

func FuzzParseWorld(f *testing.F) {
	for seed := range uint64(20) {
		src, w := newSource(randomBytes(seed, 600)), NewWorld(TopicID{9})
		for !src.done() {
			rec := src.record(w)
			w.Apply(&rec, nil)
		}
		f.Add(w.AppendBinary(nil))
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		w, err := ParseWorld(input)
		if err != nil {
			return
		}
		require.Equal(t, input, w.AppendBinary(nil))
		known := 0
		for range w.AllProgress() {
			if known++; known > 10_000 { // a few bytes can describe a million partitions, and checking those repeatedly takes seconds
				return
			}
		}
		require.NoError(t, checkWorld(w))
		// A parsed world state must stay valid as further records are applied.
		src := newSource(input)
		for range 20 {
			rec := src.record(w)
			if rec.Offset < 0 { // the offset has overflowed
				return
			}
			w.Apply(&rec, nil)
			require.NoError(t, checkWorld(w))
		}
	})
}
