package main

import (
	"bufio"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
)

// readKeys returns the mutant keys in a file, which are its lines that start with a tab.
func readKeys(path string) (map[string]bool, error) {
	text, err := os.ReadFile(path)
	keys := map[string]bool{}
	for l := range strings.Lines(string(text)) {
		if key, ok := strings.CutPrefix(l, "\t"); ok {
			keys[strings.TrimSpace(key)] = true
		}
	}
	return keys, err
}

// readSurvivors reads the survivors file. It maps the key of each known survivor to the reason why it is harmless.
//
// A reason is an unindented line, and the mutants that it explains are the indented lines after it.
// Empty lines and lines that start with # are ignored.
func readSurvivors(path string) (map[string]string, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	reasons := map[string]string{}
	reason := ""
	lines := bufio.NewScanner(file)
	for n := 1; lines.Scan(); n++ {
		l := lines.Text()
		key := strings.TrimSpace(l)
		switch {
		case key == "" || l[0] == '#':
		case l[0] != '\t' && l[0] != ' ':
			reason = key
		case reason == "":
			return nil, fmt.Errorf("%s:%d: a survivor without a reason", path, n)
		case reasons[key] != "":
			return nil, fmt.Errorf("%s:%d: listed twice: %s", path, n, key)
		default:
			reasons[key] = reason
		}
	}
	return reasons, lines.Err()
}

// outdated returns the keys in the survivors file that belong to pkg but match none of its mutants.
func outdated(pkg string, mutants []*mutant, reasons map[string]string) []string {
	unmatched := maps.Clone(reasons)
	for _, m := range mutants {
		delete(unmatched, m.key())
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(unmatched)), func(key string) bool { return !strings.HasPrefix(key, pkg+": ") })
}
