package diagnose

import (
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// recentCrash is how long ago the last crash of a loop may be. Supervisors wait up to five minutes
// before a restart.
const recentCrash = 30 * time.Minute

// CrashHistory returns the history of a partition whose owners were evicted.
type CrashHistory func(lease.Key) (extension.Crashes, bool)

// workerAtFault is the advice for crashes that no message causes. A worker that restarts within its lease
// keeps its partitions, so no other shows whether they are harmless.
func workerAtFault(worker string) string {
	return "The worker may be at fault too, as after a bad release. In that case stop " + worker + ", so that another tries its partitions"
}

// replayAfterCrashes ends that advice where MaxCrashes may have blamed good messages.
const replayAfterCrashes = ", and replay any dead letters."

// crashLoop reports a partition with unfinished messages whose owners keep dying.
func (g *Group) crashLoop(p Partition) Problem {
	if g.reports.Crashes == nil || p.Lag() == 0 || p.End == 0 {
		return Problem{}
	}
	c, _ := g.reports.Crashes(p.Key)
	if c.Count < 2 || g.now.Sub(time.UnixMilli(c.At)) > recentCrash {
		return Problem{}
	}
	problem := Problem{
		Code: "crash_loop", Severity: Warning,
		Advice: "If one message is the cause, Run finds it and gives up on it, and the crashes end. Otherwise read the workers' last output.",
	}
	end := replayAfterCrashes
	switch {
	case len(c.Blames) > 0:
		problem.Offset = c.Blames[len(c.Blames)-1].Offset
		problem.Text = fmt.Sprintf("its owners keep crashing, the last one while offset %d ran alone because of MaxCrashes", problem.Offset)
	case c.Suspects.From < c.Suspects.To:
		problem.Text = fmt.Sprintf("its owners have crashed repeatedly, so offsets %d to %d run one at a time because of MaxCrashes",
			c.Suspects.From, c.Suspects.To-1)
	default:
		problem.Severity, end = Error, "."
		problem.Text = fmt.Sprintf("its last %d owners crashed or were cut off, and none advanced the committed offset", c.Count)
		problem.Advice = "A message of this partition, or of another with the same owners, may be killing the process. " +
			"Read the workers' last output. In a loop of your own, the message may come after the committed offset: " +
			"log its offset when it panics, look at it with marshal peek, and use marshal skip if it may stay unprocessed. " +
			"Only with Run, set RunOptions.MaxCrashes instead, which finds such a message and gives up on it."
	}
	worker := "it"
	if p.Crashed != "" {
		problem.Text, worker = problem.Text+"; the last to crash was "+p.Crashed, p.Crashed
	}
	problem.Advice += " " + workerAtFault(worker) + end
	return problem
}
