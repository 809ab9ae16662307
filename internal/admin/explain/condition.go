package explain

import (
	"fmt"
	"time"

	"github.com/kafka-marshal/marshal/internal/admin/diagnose"
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

const (
	logHasError = "The owner's log has the error."
	usualAdvice = "This is normal if the application commits in batches or has slow handlers. " +
		"It becomes an error after StallTimeout or, without that option, once it is unusually long and over a minute."
	inDoubtAdvice = "Nothing shows yet that this message is at fault. It may only be waiting for a flush, and the application may hang on " +
		"another message, or in that flush. "
)

// quote returns the reason of c after a colon. All of it includes what the owner says of a batch and of dead letters.
func (t *teller) quote(c *diagnose.Condition, all bool) string {
	t.quoted = c.Fault
	return optional(c.Reason != "", ": "+choose(all, extension.Condition{Batch: c.Batch, Reason: c.Reason, Letters: c.Letters}.Text(), c.Reason))
}

// condition describes what the owner has published about one partition.
func (t *teller) condition(c *diagnose.Condition) (text, advice string) {
	text, advice = t.conditionWords(c, since(c.Since, t.now))
	text += optional(c.Replayed, " during a replay") + optional(t.Code != diagnose.HotKey && t.Code != diagnose.Delayed, t.quote(c, true))
	if n := c.Messages(); n > 1 {
		text += fmt.Sprintf("; %d messages %s", n, choose(c.Kind == extension.ConditionStalled, "hang", "are failing"))
	}
	return text + optional(c.Full, "; no later message is delivered") + t.highestLag(), advice
}

func (t *teller) conditionWords(c *diagnose.Condition, age time.Duration) (text, advice string) {
	switch t.Code {
	case diagnose.Postponed:
		return fmt.Sprintf("offset %d has been postponed for %v", c.Offset, age),
			logHasError + " The message is retried when the handler asked, and no attempt is counted."
	case diagnose.HotKey:
		return fmt.Sprintf("%d%% of the waiting messages have the same key as offset %d, and are handled one at a time", c.Percent, c.Offset),
			t.say("More workers or a higher Concurrency cannot help. Look at the key, and then make its handler faster, "+
				"spread its messages over more keys, or order them by a finer RunOptions.Key.",
				"More forwarders or a higher -concurrency cannot help. Look at the key, and then make the service faster for it, "+
					"or spread its messages over more keys. Use -order none only if the order of a key's messages does not matter.")
	case diagnose.Delayed:
		return c.Reason, t.say("These messages have not failed. The handler gets them again when they are due, and the lag includes them until then.",
			"Nothing has failed. The forwarder sends them again shortly.")
	case diagnose.Batching:
		return fmt.Sprintf("messages have waited for %v", age), "Lower BatchOptions.Wait if the lag is too high."
	case diagnose.Behind:
		return t.backlog(), t.newOwnerAdvice() + capacityAdvice
	case diagnose.RateLimited:
		if text = fmt.Sprintf("messages have waited for %v", age); t.Backlog != nil {
			text = t.backlog()
		}
		return text, choose(c.AtCapacity, capacityAdvice, t.say(
			"More workers cannot help, because the limit is for the whole group. Raise RateLimit if the lag is too high.",
			"More forwarders cannot help, because the limit is for the whole group. Raise -rate if the lag is too high."))
	case diagnose.Failed:
		if c.Replayed {
			return fmt.Sprintf("the owner has been unable to read offset %d for %v", c.Offset, age),
				"An expired message is read from the dead-letter topic, so check the leaders of both topics. " +
					"The owner's log names the one that fails. The replay goes on after the repair, unless you end it with marshal replay -cancel."
		}
		return fmt.Sprintf("the owner has been unable to read it for %v", age),
			t.say("Check the partition's leader and the workers' ACLs. Raise MaxBatchBytes for an oversized batch. "+
				"For a corrupt batch or an offset that is out of range, use marshal seek; the messages that it passes stay unprocessed.",
				"Check the partition's leader and the forwarders' ACLs. If a batch is corrupt or too large to read, or the offset is "+
					"out of range, marshal seek can pass it; the messages that it passes are never sent.")
	case diagnose.Unread:
		advice = "Its read loop has stopped, or all its handlers are busy. Take a goroutine dump, and restart the worker if it hangs."
		if t.Action.Verb == diagnose.Why {
			advice = "It is probably busy with a stalled message of " + name(t.Action.Key) + "."
		}
		return fmt.Sprintf("messages are ready, but the %s has taken none for %v", t.say("application", "forwarder"), age),
			t.say(choose(t.Severity == diagnose.Info, usualAdvice, advice),
				"The forwarder is sending as many requests as it may, and they have not ended. Read the service's log. "+unanswered)
	case diagnose.NotStarted:
		return fmt.Sprintf("reading has not started after %v", age), startAdvice(c)
	case diagnose.PausedLocally:
		return fmt.Sprintf("the owner's application called Pause %v ago", age), "Only that application can resume it; marshal resume does not."
	case diagnose.PassedBack:
		return "the workers disagree about who should own it",
			"Its owner reads it meanwhile. If this lasts, run the same release with the same options on all workers; " +
				"a worker that joins or leaves also makes the group plan again."
	}
	return t.message(c, age)
}

func startAdvice(c *diagnose.Condition) string {
	switch {
	case c.HookRunning:
		return "The application is setting the partition up, which may take any time. Take a goroutine dump if this is unusual."
	case c.HookFailing:
		return logHasError
	case c.HookBlocked:
		return "The owner's log names the hook. Take a goroutine dump, then restart the worker."
	}
	return "The owner's log says what it waits for."
}

// message describes a message that is retried, blocked or stalled.
func (t *teller) message(c *diagnose.Condition, age time.Duration) (text, advice string) {
	switch t.Code {
	case diagnose.Retrying:
		text = fmt.Sprintf("offset %d has been retried for %v", c.Offset, age) + optional(c.Attempts > 0, fmt.Sprintf(" (attempt %d)", c.Attempts))
		advice = logHasError
	case diagnose.Blocked:
		text = fmt.Sprintf("%s gave up on offset %d, which has been unfinished for %v", t.say("Run", "the forwarder"), c.Offset, age)
		advice = logHasError + optional(c.Detail == extension.DetailAttempts, " It has used up RunOptions.MaxAttempts; a restart of the worker tries it again.") +
			" To set such a message aside, " + choose(c.NoLetterTopic, "set RunOptions.DeadLetterTopic.", "repair the cause that keeps it from becoming a dead letter.")
	case diagnose.Stalled:
		text = fmt.Sprintf("offset %d was delivered and has been unfinished for %v", c.Offset, age)
		text, advice = text+optional(c.Cause == extension.CausePassed, ", although later messages are finished"), stalledAdvice(c)
	}
	switch t.Case {
	case diagnose.Unwritten:
		const retried = "The owner's log has the error, and the owner keeps retrying the write."
		return fmt.Sprintf("the outputs of offset %d have been unwritten for %v", c.Offset, age),
			choose(t.skipAdvice() == "", "The messages are probably not at fault. "+retried, retried+" If the outputs may be lost, skip the message.")
	case diagnose.InDoubt:
		return text, inDoubtAdvice + advice
	case diagnose.OneOfMany:
		_, advice = (&teller{Finding: c.Common, now: t.now}).words()
		return text, "Several messages fail or hang, so a dependency may be partly down. " + advice
	case diagnose.Unproven:
		return text, logHasError + " The message may be " + choose(c.Letters > 0, "as bad as those dead letters", "bad") + ", or this may be an outage. " +
			"It is retried meanwhile, and its attempts are not counted until other calls succeed or MaxOutage has passed. " +
			"A bad message can block its key for good, unless the handler returns Permanent for it."
	case diagnose.InBatch:
		return text, "Any message of the batch may be at fault, so do not skip this one. " + advice +
			optional(t.Code != diagnose.Stalled, " A batch that fails is split until the bad message is alone.")
	}
	return text, choose(c.Cause == extension.CauseUsual, usualAdvice, advice+optional(t.skipAdvice() != "", " "+t.skipAdvice()))
}

// skipAdvice introduces the command, if it skips a message.
func (t *teller) skipAdvice() string {
	if t.Action.Verb == diagnose.SkipToDeadLetter {
		return "To let its key go on, skip the message. It becomes a dead letter, which you can replay after a fix."
	}
	return optional(t.Action.Verb == diagnose.Skip, "If the message may stay unprocessed, skip it.")
}

// stalledAdvice says how to find out why a message is not finished. It mentions Timeout only as the owner
// has reported it.
func stalledAdvice(c *diagnose.Condition) string {
	if c.Uncommitted {
		return "Look for a missing Commit, or take a goroutine dump to see what the application waits for."
	}
	advice := "Take a goroutine dump to see what the handler waits for."
	switch c.Detail {
	case extension.DetailNoTimeout:
		advice += " Set RunOptions.Timeout, so that a call that hangs fails and is retried."
	case extension.DetailWithinTimeout:
		advice += " A call that reaches its Timeout is cancelled and retried."
	case extension.DetailPastTimeout:
		advice += " It has outlasted its Timeout, so it ignores its context: make it return when that ends. A restart also ends the call."
	}
	return advice
}

// withRemarks adds what the owners say about their applications.
func (t *teller) withRemarks(text, advice string) (string, string) {
	for _, owner := range t.Remarking {
		where := "; " + optional(len(t.Conditions.Owners()) > 1, "on "+owner.Client+", ")
		if owner.StuckAfterSkip != nil {
			text += where + owner.StuckAfterSkip.Text(t.now)
			advice = "Restart the worker. Outside Run, a skip cannot interrupt the application. " +
				"The skipped message is not delivered again, and the other uncommitted ones are." +
				choose(owner.LastTaken != nil, " If one of those is the bad one, skip it first, or it will hang the next owner.",
					" If one of those is bad too, marshal why names it after the restart.")
		}
		if owner.LastTaken != nil {
			text += where + owner.LastTaken.Text(t.now)
		}
	}
	return text, advice
}
