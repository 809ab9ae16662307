// Package suggest finds the names that a misspelled one may stand for.
package suggest

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
)

const (
	maxNames = 3
	maxRunes = 128 // compared per name, because the cost is quadratic
)

// Nearest returns up to three candidates, the most similar first. If some differ from name only by
// a likely typo, it returns no others.
func Nearest(name string, candidates []string) []string {
	if names := Similar(name, candidates); len(names) > 0 {
		return names
	}
	return closest(name, candidates)
}

// Similar is like Nearest, but returns only candidates that differ from name by a likely typo. Use it where the
// name may well be right, as for a topic that nobody has created yet.
func Similar(name string, candidates []string) []string {
	want := fold(name)
	return closest(name, slices.DeleteFunc(slices.Clone(candidates), func(c string) bool {
		got := fold(c)
		return distance(want, got) > max(2, len(want)/3, len(got)/3) && !strings.Contains(strings.ToLower(c), string(want))
	}))
}

func closest(name string, candidates []string) []string {
	want := fold(name)
	distances := map[string]int{}
	for _, c := range candidates {
		if _, known := distances[c]; !known && c != name {
			distances[c] = distance(want, fold(c))
		}
	}
	names := slices.SortedFunc(maps.Keys(distances), func(a, b string) int {
		return cmp.Or(cmp.Compare(distances[a], distances[b]), cmp.Compare(a, b))
	})
	return names[:min(len(names), maxNames)]
}

// Hint returns the end of an error message about name, such as `; did you mean "orders"?`, or ""
// if there are no candidates.
func Hint(name string, candidates []string) string {
	names := Nearest(name, candidates)
	if len(names) == 0 {
		return ""
	}
	for i := range names {
		names[i] = strconv.Quote(names[i])
	}
	return "; did you mean " + strings.Join(names, " or ") + "?"
}

// Distance returns the number of characters to insert, delete or replace to turn a into b, ignoring case.
func Distance(a, b string) int { return distance(fold(a), fold(b)) }

func fold(name string) []rune {
	runes := []rune(strings.ToLower(name))
	return runes[:min(len(runes), maxRunes)]
}

// distance returns the Levenshtein distance.
func distance(a, b []rune) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range a {
		diagonal := row[0]
		row[0]++
		for j := range b {
			if a[i] != b[j] {
				diagonal++
			}
			diagonal, row[j+1] = row[j+1], min(diagonal, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
