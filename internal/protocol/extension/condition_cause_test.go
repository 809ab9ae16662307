package extension

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestConditionCausesAndRatesAreEncodedAsInEarlierReleases(t *testing.T) {
	conditions := []Condition{
		{Key: key, Kind: ConditionRetrying, Cause: CauseOutage, Attempts: 3, Failing: 4},
		{Key: key, Kind: ConditionDeadLettering, Cause: CauseCallback, Offset: -1, PerHour: 5, Percent: 100},
	}
	report := NewConditionReport(conditions)
	// Earlier releases ignore unknown flags. They skip an entry of an unknown kind by reading its eight numbers.
	assert.Equal(t, "\x00"+"\x0a\x03\x00\x00\x01\x00\x03\x04\x01t"+"\x38\x08\x00\x00\x00\x00\x05\x64", report.body)
	decoded, _ := DecodeConditions(report.body)
	assert.Equal(t, conditions, decoded)

	conditions[1].PerHour++
	assert.Equal(t, report.outline, NewConditionReport(conditions).outline)
}

func TestConditionDecoderRecognizesABatchFailureByFlagOrByText(t *testing.T) {
	c := Condition{Key: key, Kind: ConditionRetrying, Batch: true, Reason: "why"}
	const numbers, text = "\x03\x00\x00\x01\x00\x00\x00\x01t", "\x23it is one of a batch, for which why"
	assert.Equal(t, "\x00\x86\x02"+numbers+text, NewConditionReport([]Condition{c}).body)
	for name, body := range map[string]string{
		"both":          "\x00\x86\x02" + numbers + text,
		"only the text": "\x00\x06" + numbers + text,
		"only the flag": "\x00\x86\x02" + numbers + "\x03why",
	} {
		decoded, _ := DecodeConditions(body)
		assert.Equal(t, []Condition{c}, decoded, name)
	}

	second, single := c, c
	second.Key.Partition, single.Key.Partition, single.Batch = 1, 2, false
	decoded, _ := DecodeConditions(NewConditionReport([]Condition{c, second, single}).body)
	assert.Equal(t, []Condition{c, second, single}, decoded)
}

func TestPostponedConditionIsEncodedAsPausedForOldReaders(t *testing.T) {
	conditions := []Condition{{Key: key, Kind: ConditionThrottled, Cause: CauseDelayed, Offset: -1}}
	report := NewConditionReport(conditions)
	assert.Equal(t, "\x00"+"\x52\x07\x00\x00\x00\x00\x00\x00\x01t", report.body)
	decoded, _ := DecodeConditions(report.body)
	assert.Equal(t, conditions, decoded)
}

func TestConditionEncodingKeepsTheCountOfRecentDeadLetters(t *testing.T) {
	c := Condition{Key: key, Kind: ConditionRetrying, Batch: true, Reason: "why", Letters: 488, LettersToCallback: true}
	report := NewConditionReport([]Condition{c})
	assert.Contains(t, report.body, "why; recent dead letters had the same error")
	decoded, _ := DecodeConditions(report.body)
	assert.Equal(t, []Condition{c}, decoded)

	c.Letters++
	assert.Equal(t, report.outline, NewConditionReport([]Condition{c}).outline)

	c.Reason = strings.Repeat("x", 2*MaxConditionReason)
	decoded, _ = DecodeConditions(NewConditionReport([]Condition{c}).body)
	assert.Regexp(t, "x; 489 recent dead letters had the same error$", decoded[0].Text())
}
