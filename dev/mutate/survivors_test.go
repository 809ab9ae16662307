package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestListedMutantIsOutdatedOnceItsFunctionIsRenamed(t *testing.T) {
	m := &mutant{pkg: "toy", in: "newName", operator: boundary, from: "a < b", to: "a <= b"}
	renamed := "toy: oldName: boundary: a < b => a <= b"
	reasons := map[string]string{m.key(): "why", renamed: "why", "other: f: result: 0 => 1": "why"}
	assert.Equal(t, []string{renamed}, outdated("toy", []*mutant{m}, reasons))
}
