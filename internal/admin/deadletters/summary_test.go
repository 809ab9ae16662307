package deadletters

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

func TestDeadLetterSummaryMasksOnlyThePartsOfErrorsThatVaryWidely(t *testing.T) {
	var s Summary
	var texts []string
	for i := range 20 {
		texts = append(texts,
			fmt.Sprintf("order %d: dial tcp 10.0.0.1:5432: can't connect, won't retry", i),
			fmt.Sprintf("user %q <%c@example.com> has no cart %08x-a1b2.", string(rune('a'+i)), 'a'+i, i),
			fmt.Sprint("status ", 500+i%4/3*3))
	}
	for i, text := range texts {
		s.Add(text, time.Unix(int64(100-i), 0), deadletter.Origin{Offset: int64(i)})
	}
	causes, other := s.Causes(10)
	var got []string
	for _, c := range causes {
		got = append(got, fmt.Sprint(c.Count, " ", c.Error))
		selected := 0
		for _, text := range texts {
			if containsPattern(text, c.Error) {
				selected++
			}
		}
		assert.Equal(t, c.Count, selected, "%s as a filter", c.Error)
	}
	require.Equal(t, []string{
		"20 order *: dial tcp 10.0.0.1:5432: can't connect, won't retry", "20 user * <*> has no cart *.", "15 status 500", "5 status 503",
	}, got)
	assert.Equal(t, Cause{causes[0].Error, 20, time.Unix(43, 0), time.Unix(100, 0), deadletter.Origin{Offset: 57}}, causes[0])
	assert.Zero(t, other.Count)

	causes, other = s.Causes(2)
	assert.Len(t, causes, 2)
	assert.Equal(t, 20, other.Count)
}

func TestDeadLetterSummaryKeepsDifferentHTTPErrorBodiesApart(t *testing.T) {
	const start = "the service returned 422 Unprocessable Entity: "
	for bodies, want := range map[[2]string][2]string{
		{`order %d: column "vat" does not exist`, "unexpected end of input at %d"}: {`order *: column "vat" does not exist`, "unexpected end of input at *"},
		{`{"detail": "no user \"u%d\"", "trace": "t%[1]d"}`, `{"detail": "order %d is closed", "trace": "t%[1]d"}`}: {
			`{"detail": "no user *", "trace": *}`, `{"detail": "order * is closed", "trace": *}`,
		},
		{"line %d:\n\tC:\\in", `{"error":"cut off at %d`}: {"line *:\n\tC:\\in", `{"error":"cut off at *`},
	} {
		var s Summary
		var letters []Waiting
		for i := range 30 {
			w := Waiting{Record: &sarama.ConsumerMessage{}}
			w.Error = start + strconv.Quote(fmt.Sprintf(bodies[i/20], i))
			s.Add(w.Error, time.Time{}, w.Source)
			letters = append(letters, w)
		}
		causes, _ := s.Causes(10)
		require.Len(t, causes, 2, bodies)
		for kind, c := range causes {
			assert.Equal(t, start+`"`+want[kind]+`"`, c.Error)
			for i, w := range letters {
				assert.Equal(t, i/20 == kind, Filter{Error: c.Error}.Match(w), "%s as a filter for %s", c.Error, w.Error)
				assert.True(t, Filter{Error: w.Error}.Match(w), "the stored text")
			}
		}
	}
}

func TestDeadLetterSummaryHasABoundedSizeButCountsEveryDeadLetter(t *testing.T) {
	var s Summary
	const n = 3 * maxShapes
	s.Add("a \x00", time.Time{}, deadletter.Origin{}) // looks like the next error once its number is masked
	s.Add("a 1", time.Time{}, deadletter.Origin{})
	s.Add(strings.Repeat("x", 100*deadletter.MaxError), time.Time{}, deadletter.Origin{})
	for i := range n - 3 {
		s.Add(string(rune(0x4e00+i)), time.Time{}, deadletter.Origin{})
	}
	assert.Len(t, s.shapes, maxShapes)
	causes, total := s.Causes(n)
	for _, c := range causes {
		assert.LessOrEqual(t, len(c.Error), deadletter.MaxError)
		total.Count += c.Count
	}
	assert.Equal(t, n, total.Count)
}

func TestEachCauseSelectsOnlyItsOwnErrors(t *testing.T) {
	var s Summary
	errs := []string{"", "timeout", "dial: timeout", "code 3", "code 30", "SELECT * failed", "SELECT name failed"}
	for i := range 2 * deadletter.MaxVariants {
		errs = append(errs, fmt.Sprintf("query %d: timeout", i), fmt.Sprintf("query %d: dial: timeout", i), fmt.Sprintf("code %d from the proxy", i))
	}
	for _, text := range errs {
		s.Add(text, time.Time{}, deadletter.Origin{})
	}
	causes, _ := s.Causes(100)
	require.Len(t, causes, 10)
	for _, c := range causes {
		selected := slices.DeleteFunc(slices.Clone(errs), func(text string) bool { return !matchesError(text, c.Error) })
		assert.Len(t, selected, c.Count, c.Error)
	}
}
