package problems

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

// PartitionErrors collects the errors of many partitions into one that names each cause once. The
// zero value is ready to use.
type PartitionErrors struct {
	all map[string]*cause // by error text
}

type cause struct {
	err error
	of  map[string][]int32 // partitions by topic
}

// Limits on the causes in an error text, and on the partition ranges per cause and topic.
const (
	causesNamed = 10
	rangesNamed = 50
)

// Add records a partition's error. It ignores nil.
func (pe *PartitionErrors) Add(topic string, partition int32, err error) {
	if err == nil {
		return
	}
	if e, ok := errors.AsType[*kafka.OffsetError](err); ok { // drop the partition from the text
		err = e.Err
	}
	c := pe.all[err.Error()]
	if c == nil {
		if pe.all == nil {
			pe.all = map[string]*cause{}
		}
		c = &cause{err: err, of: map[string][]int32{}}
		pe.all[err.Error()] = c
	}
	c.of[topic] = append(c.of[topic], partition)
}

// Err returns the combined error, or nil if there is none.
func (pe *PartitionErrors) Err() error {
	if len(pe.all) == 0 {
		return nil
	}
	type named struct{ what, why string }
	var list []named
	for why, c := range pe.all {
		list = append(list, named{c.partitions(), why})
	}
	slices.SortFunc(list, func(a, b named) int { return cmp.Or(strings.Compare(a.what, b.what), strings.Compare(a.why, b.why)) })
	e := &causesError{}
	var texts []string
	for i, n := range list {
		if i < causesNamed {
			texts = append(texts, n.what+": "+n.why)
		}
		e.errs = append(e.errs, pe.all[n.why].err)
	}
	if more := len(list) - causesNamed; more > 0 {
		texts = append(texts, fmt.Sprintf("and %d other causes", more))
	}
	e.text = strings.Join(texts, "; ")
	return e
}

// Wrap is like Err, but adds a prefix such as "offset of".
func (pe *PartitionErrors) Wrap(what string) error {
	if err := pe.Err(); err != nil {
		return fmt.Errorf("%s %w", what, err)
	}
	return nil
}

// partitions formats the affected partitions, as in "bills/2, orders [0-3,7]".
func (c *cause) partitions() string {
	var texts []string
	for _, topic := range slices.Sorted(maps.Keys(c.of)) {
		slices.Sort(c.of[topic])
		ids := slices.Compact(c.of[topic])
		c.of[topic] = ids
		if len(ids) == 1 {
			texts = append(texts, fmt.Sprintf("%s/%d", topic, ids[0]))
		} else {
			texts = append(texts, fmt.Sprintf("%s [%s]", topic, ranges(ids)))
		}
	}
	return strings.Join(texts, ", ")
}

// ranges formats sorted numbers, as in "0-3,7".
func ranges(ids []int32) string {
	var texts []string
	for i := 0; i < len(ids); {
		j := i
		for j+1 < len(ids) && ids[j+1] == ids[j]+1 {
			j++
		}
		if len(texts) == rangesNamed {
			return fmt.Sprintf("%s and %d more", strings.Join(texts, ","), len(ids)-i)
		}
		if i == j {
			texts = append(texts, fmt.Sprint(ids[i]))
		} else {
			texts = append(texts, fmt.Sprintf("%d-%d", ids[i], ids[j]))
		}
		i = j + 1
	}
	return strings.Join(texts, ",")
}

// causesError is the result of PartitionErrors.Err. It wraps every cause.
type causesError struct {
	text string
	errs []error
}

func (e *causesError) Error() string   { return e.text }
func (e *causesError) Unwrap() []error { return e.errs }

// CauseOf returns a key that is equal for repeats of one failure. It is made of the innermost
// errors and the details that wrappers append to them. It leaves out what wrappers put in front,
// which depends on the caller, and figures: offsets, ports and durations vary between repeats.
func CauseOf(err error) string {
	switch e := err.(type) {
	case nil:
		return ""
	case *kafka.BrokerError:
		return fmt.Sprint("broker error ", e.Code)
	case interface{ Unwrap() []error }:
		var keys []string
		for _, inner := range e.Unwrap() {
			if inner != context.DeadlineExceeded { // running out of time while retrying is no new cause
				keys = append(keys, CauseOf(inner))
			}
		}
		slices.Sort(keys)
		return strings.Join(slices.Compact(keys), "; ")
	}
	inner := errors.Unwrap(err)
	if inner == nil {
		return withoutFigures(err.Error())
	}
	if detail, ok := strings.CutPrefix(err.Error(), inner.Error()); ok {
		return CauseOf(inner) + withoutFigures(detail)
	}
	return CauseOf(inner)
}

func withoutFigures(text string) string {
	return strings.Join(slices.DeleteFunc(strings.Fields(text), isFigure), " ")
}

// isFigure reports whether a word is a number, duration or IP address. A name that contains digits,
// such as orders2 or worker-1, is not a figure.
func isFigure(word string) bool {
	if !strings.ContainsAny(word, "0123456789") {
		return false
	}
	first, _ := utf8.DecodeRuneInString(strings.TrimLeft(word, `"'(_`))
	return !unicode.IsLetter(first) || strings.Contains(word, "=")
}
