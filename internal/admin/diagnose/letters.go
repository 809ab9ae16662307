package diagnose

import (
	"fmt"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// deadLetters describes the workers on which many messages become dead letters.
func (g *Group) deadLetters(s sharing) Problem {
	var perHour, finished float64
	for _, c := range s {
		perHour += float64(c.PerHour)
		finished += float64(c.PerHour) * 100 / max(float64(c.Percent), 0.4) // 0 stands for less than 0.5
	}
	percent := 100 * perHour / max(finished, 1)
	share := fmt.Sprintf("%.0f%%", percent)
	if percent <= 0.5 {
		share = "less than 1%"
	}
	p := Problem{
		Code: "dead_lettering", Severity: Warning,
		Text: fmt.Sprintf("%s of the recent messages have become dead letters, %s, in %s: %s", share, rate(perHour), s.where(), s.typical().Reason),
	}
	if percent >= 50 {
		p.Severity = Error
	}
	hasDetail := func(d extension.Detail) bool { return s.has(func(r *report) bool { return r.Detail == d }) }
	switch {
	case hasDetail(extension.DetailAttempts):
		p.Advice = "Messages have used up RunOptions.MaxAttempts, which good ones also do during an outage. " +
			"To avoid that, remove MaxAttempts and return Permanent for a bad message."
	case hasDetail(extension.DetailPermanent):
		p.Advice = "The handler has returned Permanent for them."
	case hasDetail(extension.DetailCrashes):
		p.Advice = "The process crashed while each of them ran. Read the workers' last output. " + workerAtFault("it") + replayAfterCrashes
	default:
		p.Advice = "If RunOptions.MaxAttempts is set, an outage can use it up for good messages."
	}
	running := s.has(func(r *report) bool { _, _, paused := g.pauseOf(r.key); return !paused })
	if running && (percent >= 50 || percent >= 5 && hasDetail(extension.DetailAttempts)) {
		p.Advice += " If the messages are not at fault, pause the topic until the handler works."
	}
	if s.has(func(r *report) bool { return r.Cause != extension.CauseCallback }) {
		p.Advice, p.Command = p.Advice+" List the dead letters to see their errors.", "marshal deadletters"+Flag("group", g.name)
	} else {
		p.Advice += " OnDeadLetter has received them, and the workers' logs have the errors."
	}
	return p
}

func rate(perHour float64) string {
	if perHour < 10*3600 {
		return fmt.Sprintf("%.0f per minute", max(perHour/60, 1))
	}
	return fmt.Sprintf("%.0f per second", perHour/3600)
}

// holdsMessage reports whether the condition shows that the owner has fetched the oldest unfinished message.
func (c *report) holdsMessage() bool { return (c.blamesMessage() || c.isDelay()) && !c.Replayed }

// expired reports a partition in which retention has passed the committed offset.
func (g *Group) expired(p Partition, owner *lease.Instance) Problem {
	problem := Problem{
		Code: "expired", Severity: Error,
		Text: fmt.Sprintf("Kafka has removed the offsets below %d, so only this worker, %s, has the unfinished messages from offset %d up to there",
			p.Start, owner.Client, p.Next),
		Advice: "They are lost if the worker stops or hands the partition over, because the group has no dead-letter topic. " +
			"Repair the cause without a restart, if you can.",
	}
	if g.reports.HasLetterTopic {
		problem.Advice = "They become dead letters when the worker hands the partition over, as in a deploy or after marshal drain. " +
			"They are lost if it crashes, cannot write to the dead-letter topic then, or runs release 0.16.0 or earlier."
	}
	return problem
}
