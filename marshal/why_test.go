package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
)

func TestWhyShowsEveryProblemCodeWhenOutputIsTruncated(t *testing.T) {
	var problems []marshal.Problem
	for p := range int32(200) {
		problems = append(problems, marshal.Problem{Code: "behind", Severity: "warning", Topic: "new", Partition: p, Text: fmt.Sprint("lag is ", p)})
	}
	problems = append(problems,
		marshal.Problem{Code: "no_subscriber", Severity: "warning", Topic: "old", Text: "no subscriber"},
		marshal.Problem{Code: "paused", Severity: "info", Topic: "new", Text: "paused by a"},
		marshal.Problem{Code: "paused", Severity: "info", Topic: "new", Partition: 1, Text: "paused by b"})

	var out strings.Builder
	require.NoError(t, printProblems(&out, problems))
	assert.Equal(t, 20, strings.Count(out.String(), "WARNING behind: "))
	assert.Contains(t, out.String(), "WARNING no_subscriber: old/0\n")
	assert.Equal(t, 1, strings.Count(out.String(), "INFO paused: "))
	assert.Contains(t, out.String(), "\n181 more; ")

	out.Reset()
	require.NoError(t, printProblems(&out, problems[180:201]))
	assert.NotContains(t, out.String(), " more; ", "no problem should be left out")
}
