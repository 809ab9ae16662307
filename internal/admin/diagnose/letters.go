package diagnose

import "github.com/kafka-marshal/marshal/internal/protocol/extension"

// LetterRate returns the share of the owners' recent messages that have become dead letters, and their rate.
func (s Conditions) LetterRate() (percent, perHour float64) {
	var finished float64
	for _, c := range s {
		perHour += float64(c.PerHour)
		finished += float64(c.PerHour) * 100 / max(float64(c.Percent), 0.4) // 0 stands for less than 0.5
	}
	return 100 * perHour / max(finished, 1), perHour
}

// findDeadLetters makes one finding of the workers on which many messages become dead letters.
func findDeadLetters(s Conditions) {
	if len(s) == 0 {
		return
	}
	f := &Finding{Code: DeadLettering, Severity: Warning, Conditions: s, Example: s.Typical()}
	if percent, _ := s.LetterRate(); percent >= 50 {
		f.Severity = Error
	}
	if s.Has(func(c *Condition) bool { return c.Cause != extension.CauseCallback }) {
		f.Action.Verb = ListDeadLetters
	}
	share(f)
}
