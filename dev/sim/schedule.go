package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
)

// Schedule identifies a run by a seed and by overrides of some parameters. It is written as "7331" or
// as "7331,members=30,often=freeze". The same schedule always produces the same run.
type Schedule struct {
	Seed uint64
	Set  []Setting // the overrides, sorted by parameter; at most one for each
}

// Setting overrides one parameter of a run.
type Setting struct {
	Parameter Parameter
	Value     int
}

// ParseSchedule parses the format that Schedule.String writes.
func ParseSchedule(text string) (Schedule, error) {
	seed, settings, more := strings.Cut(text, ",")
	n, err := strconv.ParseUint(seed, 10, 64)
	if err != nil {
		return Schedule{}, fmt.Errorf("a schedule must begin with a seed: %w", err)
	}
	sc := Schedule{Seed: n}
	for more {
		var setting, name, value string
		setting, settings, more = strings.Cut(settings, ",")
		name, value, _ = strings.Cut(setting, "=")
		p := slices.Index(parameterNames[:], name)
		if p < 0 {
			return Schedule{}, fmt.Errorf("unknown parameter %q", name)
		}
		v, err := Parameter(p).parse(value)
		if err != nil {
			return Schedule{}, err
		}
		sc = sc.with(Parameter(p), v)
	}
	return sc, nil
}

func (sc Schedule) String() string {
	var b strings.Builder
	b.WriteString(strconv.FormatUint(sc.Seed, 10))
	for _, s := range sc.Set {
		fmt.Fprintf(&b, ",%s=%s", parameterNames[s.Parameter], s.Parameter.format(s.Value))
	}
	return b.String()
}

// with returns a copy of the schedule with one parameter overridden.
func (sc Schedule) with(p Parameter, value int) Schedule {
	sc.Set = slices.Clone(sc.Set)
	i, found := slices.BinarySearchFunc(sc.Set, p, func(s Setting, p Parameter) int { return int(s.Parameter - p) })
	if !found {
		sc.Set = slices.Insert(sc.Set, i, Setting{})
	}
	sc.Set[i] = Setting{p, value}
	return sc
}

func (p Parameter) isFault() bool { return p == often1 || p == often2 || p == often3 }

// faultLabel returns the name of a fault in the form that schedules use.
func faultLabel(k faultKind) string {
	return strings.NewReplacer(" ", "-", ",", "", ":", "", "(", "-", ")", "").Replace(faultNames[k])
}

func (p Parameter) format(v int) string {
	if p.isFault() && v > 0 && v <= int(timedFaults) {
		return faultLabel(faultKind(v - 1))
	}
	return strconv.Itoa(v)
}

func (p Parameter) parse(text string) (int, error) {
	if p.isFault() {
		for k := range timedFaults {
			if faultLabel(k) == text {
				return int(k) + 1, nil
			}
		}
	}
	v, err := strconv.Atoi(text)
	if err != nil {
		return 0, fmt.Errorf("%s=%s: %w", parameterNames[p], text, err)
	}
	if v < 0 || p.isFault() && v != 0 {
		return 0, fmt.Errorf("%s=%s: invalid value", parameterNames[p], text)
	}
	return v, nil
}

// Mutate returns a variation of the schedule. It changes one parameter, makes one fault frequent,
// switches to another random stream at some fault, or takes a new seed and copies the other schedule's
// overrides.
func (sc Schedule) Mutate(rng *rand.Rand, partner Schedule) Schedule {
	switch rng.IntN(8) {
	case 0, 1, 2:
		return sc.with(forkAt, rng.IntN(12)).with(forkTo, 1+rng.IntN(1<<20))
	case 3, 4:
		return sc.with(often1+Parameter(rng.IntN(3)), 1+rng.IntN(int(timedFaults)))
	case 5:
		for _, s := range partner.Set {
			sc = sc.with(s.Parameter, s.Value)
		}
		if len(sc.Set) > 0 { // without overrides, a run with a new seed would have nothing in common with this one
			sc.Seed = rng.Uint64() >> 24
			return sc
		}
	}
	p := rng.N(often1)
	kind := small
	if rng.IntN(4) == 0 {
		kind = medium
	}
	return sc.with(p, p.draw(&choice{rng: rng, size: kind}))
}
