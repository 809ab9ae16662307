package member

import (
	"reflect"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/history"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// settable returns a settable view of v, even if v is an unexported field.
func settable(v reflect.Value) reflect.Value {
	return reflect.NewAt(v.Type(), unsafe.Pointer(v.UnsafeAddr())).Elem()
}

// fill sets every field to a non-zero value, and puts one element into every slice and map.
func fill(v reflect.Value, leaveOut map[string]string, path string) {
	if leaveOut[path] != "" {
		return
	}
	v = settable(v)
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt(3)
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		v.SetUint(3)
	case reflect.String:
		v.SetString("s")
	case reflect.Array:
		v.Index(0).SetUint(3)
	case reflect.Struct:
		for i := range v.NumField() {
			fill(v.Field(i), leaveOut, path+"."+v.Type().Field(i).Name)
		}
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem(), leaveOut, path)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0), leaveOut, path)
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		key, value := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(key, leaveOut, path)
		fill(value, leaveOut, path)
		v.SetMapIndex(key, value)
	}
}

// mutateEachField changes each field in turn, calls check, and restores the field.
func mutateEachField(v reflect.Value, leaveOut map[string]string, path string, check func(path string)) {
	if leaveOut[path] != "" {
		return
	}
	v = settable(v)
	was := reflect.New(v.Type()).Elem()
	was.Set(v)
	try := func(path string) {
		check(path)
		v.Set(was)
	}
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(!v.Bool())
		try(path)
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt(v.Int() + 1)
		try(path)
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		v.SetUint(v.Uint() + 1)
		try(path)
	case reflect.String:
		v.SetString("o")
		try(path)
	case reflect.Array:
		v.Index(0).SetUint(v.Index(0).Uint() + 1)
		try(path)
	case reflect.Struct:
		for i := range v.NumField() {
			mutateEachField(v.Field(i), leaveOut, path+"."+v.Type().Field(i).Name, check)
		}
	case reflect.Pointer:
		mutateEachField(v.Elem(), leaveOut, path, check)
	case reflect.Slice:
		mutateEachField(v.Index(0), leaveOut, path, check)
		v.SetLen(0)
		try(path + " emptied")
	case reflect.Map:
		key := v.MapKeys()[0]
		k, value := reflect.New(key.Type()).Elem(), reflect.New(v.Type().Elem()).Elem()
		k.Set(key)
		value.Set(v.MapIndex(key))
		mutateEachField(k, leaveOut, path+" key", func(path string) {
			v.Set(reflect.MakeMap(v.Type()))
			v.SetMapIndex(k, value)
			try(path)
		})
		mutateEachField(value, leaveOut, path, func(path string) {
			v.SetMapIndex(key, value)
			check(path)
		})
		v.SetMapIndex(key, value)
		v.Set(reflect.MakeMap(v.Type()))
		try(path + " emptied")
	}
}

// derived lists the fields that the canonical encoding leaves out, each with the reason. Most follow
// from other fields or from the arguments of New.
var derived = map[string]string{
	".cfg":                      "an argument of New",
	".shared":                   "shared with other members",
	".out":                      "empty between two calls",
	".join.first":               "follows from latest and the start time, until it is read back",
	".detector.byID":            "an index of peers by ID",
	".detector.version":         "counts changes, only to be compared with intervalVersion, rank and expiry",
	".detector.expired":         "the number of expired peers",
	".detector.intervalVersion": "says whether interval is up to date",
	".detector.expiry":          "computed from peers and own",
	".detector.peers.rank":      "computed from peers",
	".claims.plan":              "follows from version",
	".claims.version":           "only whether it matches the world state matters",
	".claims.releaseVersion":    "only whether it equals version matters, while a Release is in flight",
	".claims.moves":             "follows from plan",
	".claims.surplus":           "follows from plan",
	".claims.subscribed":        "follows from want",
	".claims.pinned":            "follows from want",
	".passes.byKey.since":       "for display only",
	".passes.notice":            "for display only",
	".seeks.written.d.Kind":     "all are Seeks",
	".seeks.unwritten.d.Kind":   "all are Seeks",
}

// emptyShared returns the shared state of a group without members.
func emptyShared() *Shared {
	return &Shared{Log: history.NewLog(history.Base{World: lease.NewWorld(lease.TopicID{})})}
}

// The state explorer treats two states as one if their canonical encodings are equal, so the encoding
// must cover every field.
func TestCanonicalEncodingCoversEveryField(t *testing.T) {
	m := Member{shared: emptyShared()}
	fill(reflect.ValueOf(&m).Elem(), derived, "")
	before := string(m.AppendBinary(nil, 0, 2*Never, 1))
	fields := 0
	mutateEachField(reflect.ValueOf(&m).Elem(), derived, "", func(path string) {
		fields++
		switch path {
		case ".claims.kept", ".claims.reclaimed", ".claims.ready": // these maps are sets, so their values are always true
		default:
			assert.NotEqual(t, before, string(m.AppendBinary(nil, 0, 2*Never, 1)), path)
		}
	})
	require.Equal(t, before, string(m.AppendBinary(nil, 0, 2*Never, 1)), "every field should have been restored")
	require.Greater(t, fields, 100)
}

// Two members that do the same things at different times are in the same state. A member whose wall or
// boot clock has drifted is in a different one.
func TestCanonicalEncodingUsesRelativeTimes(t *testing.T) {
	form := func(start, wall, boot time.Duration) string {
		s := newScript(t)
		s.now = start
		p := s.process("p", Config{}, want(partitionsOfT(3)))
		s.process("q", Config{}, want(partitionsOfT(3)))
		s.pass(10 * time.Second)
		p.wall, p.boot = wall, boot
		p.do(p.m.Tick(p.clock(true)))
		p.do(p.m.Flush(p.clock(false)))
		require.NotEmpty(t, p.m.own.sent)
		return string(p.m.AppendBinary(nil, p.m.now, time.Minute, 1))
	}
	same := form(time.Hour, 0, 0)
	assert.Equal(t, same, form(3*time.Hour, 0, 0))
	assert.NotEqual(t, same, form(time.Hour, ms, 0), "the wall clock ran ahead")
	assert.NotEqual(t, same, form(time.Hour, 0, ms), "the boot clock ran ahead")
}

func TestCanonicalEncodingCoversTheLeaseDeadline(t *testing.T) {
	m, _, _ := settledMember(t, 2)
	require.NotZero(t, m.own.deadline)
	form := func() string { return string(m.AppendBinary(nil, 0, 2*Never, 1)) }
	before := form()
	m.own.deadline.Mono += time.Second
	m.own.deadline.Wall += time.Second
	longer := form()
	assert.NotEqual(t, before, longer, "a deadline that is later on all clocks must encode differently")
	m.own.deadline = Now{}
	none := form()
	assert.NotContains(t, []string{before, longer}, none)
	m.own.deadline = Now{Mono: m.now - 2*time.Hour, Wall: 1}
	assert.NotEqual(t, none, form(), "a deadline long past must differ from no deadline")
}

func TestCanonicalEncodingShowsThatTheWorldStateChanged(t *testing.T) {
	m, log, _ := settledMember(t, 2)
	before := string(m.AppendBinary(nil, 0, 2*Never, 1))
	p, _ := log.Position()
	rec := lease.Record{Kind: lease.KindJoin, Instance: instance("other"), Seq: 1, Offset: p + 1, Join: lease.Join{Client: "o", TTL: time.Minute}}
	log.Take(&rec, nil, nil)
	assert.NotEqual(t, before, string(m.AppendBinary(nil, 0, 2*Never, 1)))
}

// Consecutive values must not run together, or two different states could encode alike.
func TestCanonicalEncodingDelimitsEachPart(t *testing.T) {
	form := func(put func(*encoder)) string {
		var e encoder
		put(&e)
		return string(e.b)
	}
	assert.NotEqual(t, form(func(e *encoder) { e.str("ab"); e.str("c") }), form(func(e *encoder) { e.str("a"); e.str("bc") }))
	key := lease.Key{Topic: "t"}
	one := map[lease.Key]bool{key: true}
	assert.NotEqual(t, form(func(e *encoder) { e.each(one, func(bool) {}); e.each(nil, func(bool) {}) }),
		form(func(e *encoder) { e.each(nil, func(bool) {}); e.each(one, func(bool) {}) }))
	assert.NotEqual(t, form(func(e *encoder) { e.content(joinContent{pinned: []lease.Key{key}}); e.content(joinContent{}) }),
		form(func(e *encoder) { e.content(joinContent{}); e.content(joinContent{pinned: []lease.Key{key}}) }))
	assert.Len(t, form(func(e *encoder) { e.bit(true, false) }), 2)
}

// sharedPaths returns the paths of the maps, slices and pointers that two values have in common.
func sharedPaths(a, b reflect.Value, path string) (paths []string) {
	switch a.Kind() {
	case reflect.Struct:
		for i := range a.NumField() {
			paths = append(paths, sharedPaths(a.Field(i), b.Field(i), path+"."+a.Type().Field(i).Name)...)
		}
	case reflect.Pointer:
		if a.IsNil() || b.IsNil() {
			return nil
		}
		if a.Pointer() == b.Pointer() {
			return []string{path}
		}
		paths = sharedPaths(a.Elem(), b.Elem(), path)
	case reflect.Slice:
		if a.Len() == 0 || b.Len() == 0 {
			return nil
		}
		if a.Pointer() == b.Pointer() {
			return []string{path}
		}
		paths = sharedPaths(a.Index(0), b.Index(0), path)
	case reflect.Map:
		if a.Len() == 0 || b.Len() == 0 {
			return nil
		}
		if a.Pointer() == b.Pointer() {
			return []string{path}
		}
		paths = sharedPaths(a.MapIndex(a.MapKeys()[0]), b.MapIndex(b.MapKeys()[0]), path)
	}
	return paths
}

func TestCloneSharesNoMutableState(t *testing.T) {
	var m Member
	v := reflect.ValueOf(&m).Elem()
	fill(v, map[string]string{".shared": "shared", ".claims.plan": "never changed"}, "")
	other := emptyShared()
	m.shared = emptyShared()
	c := m.Clone(other)
	assert.Same(t, other, c.shared)
	for _, path := range sharedPaths(v, reflect.ValueOf(c).Elem(), "") {
		whole := false
		for _, replaced := range []string{".join.", ".claims.want.", ".out."} { // these are replaced whole, and never modified in place
			whole = whole || strings.HasPrefix(path, replaced)
		}
		assert.True(t, whole, path)
	}
	assert.Same(t, c.detector.peers[0], c.detector.byID[c.detector.peers[0].id])
	assert.Nil(t, c.detector.expiry.of, "the clone must not point to a peer of the original")
	assert.Equal(t, m.AppendBinary(nil, 0, 2*Never, 1), c.AppendBinary(nil, 0, 2*Never, 1))
	assert.Nil(t, (&Member{}).Clone(other).claims.byKey)
}

// The assignment under which a Release was written matters only while that Release is in flight. Even
// then, all that matters is whether it is the current assignment.
func TestCanonicalEncodingShowsAReleaseFromAnOlderAssignment(t *testing.T) {
	m, _, _ := settledMember(t, 2)
	form := func(releasing bool, written uint64) string {
		m.claims.releasing = map[lease.Key]uint64{}
		if releasing {
			m.claims.releasing[part(0)] = 7
		}
		m.claims.releaseVersion = written
		return string(m.AppendBinary(nil, 0, 2*Never, 1))
	}
	now := m.claims.version
	assert.NotEqual(t, form(true, now), form(true, now+1))
	assert.Equal(t, form(true, now+1), form(true, now+2))
	assert.Equal(t, form(false, now), form(false, now+1))
}
