package deadletters

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/run/deadletter"
	"github.com/kafka-marshal/marshal/internal/suggest"
)

const (
	maxCandidates = 1000 // bounds the memory of a Nearest
	maxHintText   = 200  // bytes of an error, topic or key to suggest

	// A change to a filter costs changeCost, and more the further it goes.
	changeCost    = 1 << 40
	unrelatedCost = 1 << 20 // the new value does not resemble the old one
)

// Nearest finds the filter that is most like a given one and matches a dead letter. It has bounded memory.
type Nearest struct {
	Total int // the dead letters that were added

	filter     Filter
	anyCase    *regexp.Regexp    // filter.Error in any case, and as a regular expression if it looks like one
	keyGlob    *regexp.Regexp    // filter.Key in any case, with wildcards
	errors     map[string]change // by a dead letter's error
	cost       int64
	candidates map[identity]*candidate // all have that cost
}

// change is a new value for a text of the filter.
type change struct {
	text string
	cost int64
}

type identity struct {
	topic, key, error string
	partition         int32
	offset            int64
}

// candidate is a changed filter, and the number of dead letters that have led to it.
type candidate struct {
	Filter
	letters, order int
}

// NewNearest returns a Nearest for a filter that has matched nothing.
func NewNearest(f Filter) *Nearest {
	return &Nearest{
		filter: f, errors: map[string]change{}, candidates: map[identity]*candidate{},
		anyCase: loosely("", strings.TrimSuffix(strings.TrimPrefix(f.Error, "^"), "$"), ""), keyGlob: loosely("^", string(f.Key), "$"),
	}
}

var wildcards = regexp.MustCompile(`\.[*+]|[*%]`)

// loosely returns an expression for text in any case, in which the wildcards of shells, SQL and regular
// expressions stand for any text. Each part between them is a group. It returns nil for invalid UTF-8.
func loosely(prefix, text, suffix string) *regexp.Regexp {
	parts := wildcards.Split(text, -1)
	for i, part := range parts {
		parts[i] = "(" + regexp.QuoteMeta(part) + ")"
	}
	re, _ := regexp.Compile("(?is)" + prefix + strings.Join(parts, ".*?") + suffix)
	return re
}

// Add considers a waiting dead letter.
func (n *Nearest) Add(w Waiting) {
	n.Total++
	f, cost := n.changeFor(w)
	if len(n.candidates) > 0 && cost > n.cost {
		return
	}
	if cost < n.cost {
		clear(n.candidates)
	}
	n.cost = cost
	id := identity{topic: f.Topic, key: string(f.Key), error: f.Error}
	if len(f.Partitions) > 0 {
		id.partition = f.Partitions[0]
	}
	if len(f.Offsets) > 0 {
		id.offset = f.Offsets[0]
	}
	if c := n.candidates[id]; c != nil {
		c.letters++
	} else if len(n.candidates) < maxCandidates {
		n.candidates[id] = &candidate{f, 1, len(n.candidates)}
	}
}

// Filter returns the nearest filter. Of equally near ones, it prefers that with the most dead letters. It
// returns the zero value if no dead letter was added.
func (n *Nearest) Filter() Filter {
	var best candidate
	for _, c := range n.candidates {
		if cmp.Or(cmp.Compare(c.letters, best.letters), cmp.Compare(best.order, c.order)) > 0 {
			best = *c
		}
	}
	return best.Filter
}

// changeFor returns the filter with the changes that make it match w, and their cost. It drops a condition
// for which w has no usable value.
func (n *Nearest) changeFor(w Waiting) (f Filter, cost int64) {
	f = n.filter
	if f.Topic != "" && f.Topic != w.Source.Topic {
		c := replacement(f.Topic, w.Source.Topic)
		f.Topic, cost = c.text, cost+changeCost+c.cost
	}
	if len(f.Partitions) > 0 && !slices.Contains(f.Partitions, w.Source.Partition) {
		cost += changeCost + distance(int64(f.Partitions[0]), int64(w.Source.Partition))
		f.Partitions = ifKnown(w.Source.Partition)
	}
	if len(f.Offsets) > 0 && !slices.Contains(f.Offsets, w.Source.Offset) {
		cost += changeCost + distance(f.Offsets[0], w.Source.Offset)
		f.Offsets = ifKnown(w.Source.Offset)
	}
	if !(Filter{Key: f.Key}).Match(w) {
		c := replacement(string(f.Key), string(w.Record.Key))
		if n.keyGlob == nil || !n.keyGlob.Match(w.Record.Key) {
			c.cost += unrelatedCost
		}
		if f.Key, cost = nil, cost+changeCost+c.cost; c.text != "" {
			f.Key = []byte(c.text)
		}
	}
	if !matchesError(w.Error, f.Error) {
		c := n.changeError(w.Error)
		f.Error, cost = c.text, cost+changeCost+c.cost
	}
	switch written := w.Record.Timestamp; { // the new limits are whole seconds, to be easy to read
	case !f.Since.IsZero() && written.Before(f.Since):
		f.Since, cost = written.Truncate(time.Second), cost+changeCost+int64(f.Since.Sub(written.Truncate(time.Second)).Seconds())
	case !f.Until.IsZero() && !written.Before(f.Until):
		f.Until, cost = written.Truncate(time.Second).Add(time.Second), cost+changeCost+int64(written.Sub(f.Until).Seconds())
	}
	return f, cost
}

func replacement(wanted, actual string) change {
	if actual == "" || len(actual) > maxHintText {
		return change{"", unrelatedCost}
	}
	return change{strings.Clone(actual), int64(suggest.Distance(wanted, actual))}
}

func distance(wanted, actual int64) int64 {
	if actual < 0 {
		return changeCost - 1
	}
	return min(max(wanted, actual)-min(wanted, actual), changeCost-2)
}

// ifKnown returns a list with one number, or nil if that is -1.
func ifKnown[N int32 | int64](number N) []N {
	if number < 0 {
		return nil
	}
	return []N{number}
}

// changeError returns the pattern that matches an error and is most like the filter's.
func (n *Nearest) changeError(text string) change {
	text, variable := deadletter.Divide(text)
	if n.anyCase != nil {
		if parts := n.anyCase.FindStringSubmatch(text); parts != nil {
			return change{strings.Clone(strings.Trim(strings.Join(parts[1:], wildcard), wildcard)), 0}
		}
	}
	// Errors that differ only in an ID are looked at once, because the search for a misspelling is slow.
	pattern := deadletter.ReplaceParts(text, variable, wildcard, func(int) bool { return true })
	c, known := n.errors[pattern]
	if known && containsPattern(text, c.text) {
		return c
	}
	c = change{strings.Clone(pattern[:min(len(pattern), maxHintText)]), unrelatedCost}
	if !known && len(n.errors) < maxCandidates {
		if words, typos := nearestWords(n.filter.Error, text); typos <= (len(n.filter.Error)+1)/3 {
			c = change{words, int64(typos)}
		}
		n.errors[strings.Clone(pattern)] = c
	}
	return c
}

var word = regexp.MustCompile(`[\pL\pN_]+`)

// nearestWords returns the part of text that has as many words as wanted, and differs least from it.
func nearestWords(wanted, text string) (nearest string, typos int) {
	words, n := word.FindAllStringIndex(text, -1), max(len(word.FindAllStringIndex(wanted, -1)), 1)
	typos = unrelatedCost
	for i := 0; i+n <= len(words); i++ {
		part := text[words[i][0]:words[i+n-1][1]]
		if d := suggest.Distance(wanted, part); d < typos {
			nearest, typos = part, d
		}
	}
	return strings.Clone(nearest), typos
}
