package deadletters

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

const (
	wildcard  = "*"
	maxShapes = 1000 // bounds a Summary's memory
)

// Cause counts the dead letters with one error.
type Cause struct {
	Error          string // a Filter.Error that selects them; see Summary.Causes
	Count          int
	Oldest, Newest time.Time
	Example        deadletter.Origin // the source of the oldest
}

func (c *Cause) add(other Cause) {
	if c.Count == 0 || other.Oldest.Before(c.Oldest) {
		c.Oldest, c.Example = other.Oldest, other.Example
	}
	if c.Count == 0 || other.Newest.After(c.Newest) {
		c.Newest = other.Newest
	}
	c.Count += other.Count
}

// shape holds the errors that differ only in their variable parts.
type shape struct {
	all      Cause    // its Error is the first error seen
	parts    [][]int  // the variable parts of that error
	varies   []bool   // for each part, whether a later error differed in it
	variants []*Cause // nil once there are more than deadletter.MaxVariants
}

// Summary groups dead letters by error, in bounded memory. A few errors that differ in a number,
// such as status codes, stay apart. Many, such as errors with an order ID, are merged. The zero
// value is ready to use.
type Summary struct {
	shapes map[string]*shape
	other  Cause // the errors beyond maxShapes
}

// Add counts a dead letter.
func (s *Summary) Add(text string, written time.Time, source deadletter.Origin) {
	text, parts := deadletter.Divide(text)
	text = strings.Clone(text)
	source.Topic = strings.Clone(source.Topic[:min(len(source.Topic), deadletter.MaxError)])
	one := Cause{Error: text, Count: 1, Oldest: written, Newest: written, Example: source}
	key := deadletter.ReplaceParts(text, parts, "\x00", func(int) bool { return true })
	switch known := s.shapes[key]; {
	case known != nil && len(known.parts) == len(parts):
		known.add(one, parts)
	case known != nil || len(s.shapes) == maxShapes:
		s.other.add(one)
	default:
		if s.shapes == nil {
			s.shapes = map[string]*shape{}
		}
		s.shapes[key] = &shape{all: one, parts: parts, varies: make([]bool, len(parts)), variants: []*Cause{&one}}
	}
}

func (s *shape) add(one Cause, parts [][]int) {
	s.all.add(one)
	for i, p := range parts {
		s.varies[i] = s.varies[i] || one.Error[p[0]:p[1]] != s.all.Error[s.parts[i][0]:s.parts[i][1]]
	}
	switch i := slices.IndexFunc(s.variants, func(c *Cause) bool { return c.Error == one.Error }); {
	case i >= 0:
		s.variants[i].add(one)
	case s.variants != nil && len(s.variants) < deadletter.MaxVariants:
		s.variants = append(s.variants, &one)
	default:
		s.variants = nil
	}
}

// Causes returns at most limit causes, the most frequent first, and the sum of all others. Their errors have
// * for the parts that vary. One that could also select another's dead letters stands between ^ and $.
func (s *Summary) Causes(limit int) (causes []Cause, other Cause) {
	keys, mergedKeys := map[string]string{}, map[string]string{} // of the shapes, by error
	for key, sh := range s.shapes {
		for _, c := range sh.variants {
			causes, keys[c.Error] = append(causes, *c), key
		}
		if merged := sh.all; sh.variants == nil {
			merged.Error = deadletter.ReplaceParts(merged.Error, sh.parts, wildcard, func(i int) bool { return sh.varies[i] })
			causes, keys[merged.Error], mergedKeys[merged.Error] = append(causes, merged), key, key
		}
	}
	slices.SortFunc(causes, func(a, b Cause) int { return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Error, b.Error)) })
	other, limit = s.other, min(limit, len(causes))
	for _, c := range causes[limit:] {
		other.add(c)
	}
	shown := slices.Clone(causes[:limit])
	for i, c := range shown {
		if slices.ContainsFunc(causes, func(d Cause) bool {
			// In the second case, a * of d may stand for the value that c has there.
			return d.Error != c.Error && (containsPattern(d.Error, c.Error) || strings.Contains(mergedKeys[d.Error], keys[c.Error]))
		}) {
			shown[i].Error = "^" + c.Error + "$"
		}
	}
	return shown, other
}
