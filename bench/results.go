package main

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"slices"
)

// measured holds all the results from which the bars are computed.
type measured struct {
	Topics   []readings
	Own      figures // the library's benchmarks
	Released figures // the last release's benchmarks, in the same order
}

// keep adds m to a results file and returns all that the file then holds, so that a run can be made in
// parts. To start over, remove the file.
func (m measured) keep(file string) (all measured, err error) {
	text, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(text, &all)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return all, err
	}
	all = all.and(m)
	if text, err = json.Marshal(all); err != nil {
		return all, err
	}
	return all, os.WriteFile(file, text, 0o644)
}

// and merges more into m. It appends rounds to those of the same topic, and runs to those of the same benchmark.
func (m measured) and(more measured) measured {
	for _, rs := range more.Topics {
		i := slices.IndexFunc(m.Topics, func(x readings) bool { return x.String() == rs.String() })
		if i < 0 {
			m.Topics = append(m.Topics, rs)
			continue
		}
		m.Topics[i].Rounds = append(m.Topics[i].Rounds, rs.Rounds...)
	}
	m.Own, m.Released = m.Own.with(more.Own), m.Released.with(more.Released)
	return m
}
