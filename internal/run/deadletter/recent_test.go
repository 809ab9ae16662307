package deadletter

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestRecentDeadLetterErrorsAreMatchedIgnoringIDsButNotStatusCodes(t *testing.T) {
	var r Recent
	for i := range 100 {
		r.Add(SignatureOf(fmt.Sprintf("order %d for %q: status 400", i, strings.Repeat("x", i))), 0)
		r.Add(SignatureOf(fmt.Sprint("status ", 404+i%2)), 0)
	}
	for _, text := range []string{"user 1 is unknown", "user 2 is unknown", "code 7"} {
		r.Add(SignatureOf(text), 0)
	}
	for text, want := range map[string]int{
		`order 777 for "y": status 400`: 100,
		`order 777 for "y": status 503`: 0,
		"status 404":                    50,
		"status 503":                    0,
		"user 3 is unknown":             2,
		"code 7":                        1,
		"code 8":                        0,
		"connection refused":            0,
	} {
		assert.Equal(t, want, r.Count(SignatureOf(text), 0), text)
	}
	r.Add(Signature{}, 0)
	assert.Zero(t, r.Count(Signature{}, 0))
}

func TestRecentDeadLetterErrorsExpire(t *testing.T) {
	var r Recent
	e := SignatureOf("no VAT")
	for minute := range time.Duration(600) {
		r.Add(e, minute*time.Minute)
	}
	assert.Equal(t, 120, r.Count(e, 10*time.Hour))
	assert.Zero(t, r.Count(e, 11*time.Hour))
	r.Add(e, 20*time.Hour)
	assert.Equal(t, 1, r.Count(e, 20*time.Hour))
}

func TestRecentDeadLetterErrorsAreBoundedAndKeepTheFrequentOnes(t *testing.T) {
	var r Recent
	frequent := SignatureOf(strings.Repeat("1 ", 5000))
	for i := range 1000 {
		r.Add(SignatureOf(strings.Repeat("x", i)), 0)
		r.Add(frequent, 0)
	}
	assert.Len(t, r.current, maxRecentShapes)
	assert.Equal(t, 1000, r.Count(frequent, 0))
}
