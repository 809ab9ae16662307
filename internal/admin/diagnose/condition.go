package diagnose

import (
	"fmt"
	"strings"
	"time"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// passedBack is the kind of condition, and the code, of a partition whose next handover waits.
const passedBack = "passed_back"

// report is a condition of a running owner, with what the group's other conditions say about it.
type report struct {
	Condition
	key   lease.Key
	owner *lease.Instance

	shared    Problem // replaces its own problem, unless that has no code
	merged    Problem // does so only in a list of partitions
	blameless bool    // too many messages or outputs fail to blame this one
}

// readConditions sets g.reported and g.stalled. A stopped owner's conditions are out of date.
func (g *Group) readConditions() {
	g.reported, g.stalled = map[lease.Key][]*report{}, map[lease.InstanceID]*report{}
	for k := range g.reports.Conditions {
		_, l, owned := g.w.Owner(k.Topic, k.Partition)
		if !owned || !g.running(g.w.Instance(l.Instance)) {
			continue
		}
		for _, c := range g.reports.all(k) {
			r := &report{Condition: c, key: k, owner: g.w.Instance(l.Instance)}
			g.reported[k] = append(g.reported[k], r)
			if other := g.stalled[l.Instance]; c.Kind == "stalled" && (other == nil || lease.CompareKeys(k, other.key) < 0) {
				g.stalled[l.Instance] = r
			}
		}
	}
}

// explainsBacklog reports whether the condition accounts for the partition's lag.
func (c Condition) explainsBacklog() bool {
	return c.Kind != passedBack && c.Kind != "dead_lettering" && c.Detail != extension.DetailQueued
}

// details returns the reason for display, after a colon.
func (c Condition) details() string {
	if c.Reason == "" {
		return ""
	}
	return ": " + extension.Condition{Batch: c.Batch, Reason: c.Reason, Letters: c.Letters}.Text()
}

// condition explains what the owner has published about a partition.
func (g *Group) condition(c *report, of Partition) Problem {
	p, age := Problem{Code: c.Kind, Severity: Error, Offset: c.Offset}, seconds(g.now.Sub(c.Since))
	details := c.details()
	switch c.Kind {
	case "retrying", "blocked", "stalled":
		p = g.message(c, age, c.Offset < of.Start && !c.Replayed)
	case "hot_key":
		p.Severity, details = Warning, ""
		p.Text = fmt.Sprintf("%d%% of the waiting messages have the same key as offset %d, and are handled one at a time", c.Percent, c.Offset)
		p.Advice = "More workers or a higher Concurrency cannot help. Look at the key, and then make its handler faster, " +
			"spread its messages over more keys, or order them by a finer RunOptions.Key."
		p.Command = peek(c.key, c.Offset)
	case "throttled":
		if p = c.throttled(of, age); c.Cause == extension.CauseDelayed {
			details = ""
		}
	case "failed":
		p.Text = fmt.Sprintf("the owner has been unable to read it for %v", age)
		p.Advice = "Check the partition's leader and the workers' ACLs. Raise MaxBatchBytes for an oversized batch. " +
			"For a corrupt batch or an offset that is out of range, use marshal seek; the messages that it passes stay unprocessed."
		if c.Replayed {
			p.Text = fmt.Sprintf("the owner has been unable to read offset %d for %v", c.Offset, age)
			p.Advice = "An expired message is read from the dead-letter topic, so check the leaders of both topics. " +
				"The owner's log names the one that fails. The replay goes on after the repair, unless you end it with marshal replay -cancel."
		}
	case "unread":
		p.Text = fmt.Sprintf("messages are ready, but the application has taken none for %v", age)
		g.adviseOnUnread(c, &p)
	case "not_started":
		p.Severity, p.Text = Warning, fmt.Sprintf("reading has not started after %v", age)
		p.Advice = "The owner's log says what it waits for."
		switch c.Reason {
		case extension.ReasonHookRunning, extension.ReasonHookOfSet:
			p.Advice = "The application is setting the partition up, which may take any time. Take a goroutine dump if this is unusual."
		case extension.ReasonHookFailing:
			p.Severity, p.Advice = Error, "The owner's log has the error."
		case extension.ReasonHookBlocked:
			p.Severity, p.Advice = Error, "The owner's log names the hook. Take a goroutine dump, then restart the worker."
		}
	case "paused":
		p.Code, p.Severity, p.Text = "paused_locally", Info, fmt.Sprintf("the owner's application called Pause %v ago", age)
		p.Advice = "Only that application can resume it; marshal resume does not."
	case passedBack:
		p.Severity, p.Text = Warning, "the workers disagree about who should own it"
		p.Advice = "Its owner reads it meanwhile. If this lasts, run the same release with the same options on all workers; " +
			"a worker that joins or leaves also makes the group plan again."
	default:
		p.Code, p.Severity, p.Text = "notice", Warning, "the owner reports a condition that this release does not know"
	}
	if c.Replayed {
		p.Text += " during a replay"
	}
	p.Text += details
	if n := c.messages(); n > 1 && c.Kind == "stalled" {
		p.Text += fmt.Sprintf("; %d messages hang", n)
	} else if n > 1 {
		p.Text += fmt.Sprintf("; %d messages are failing", n)
	}
	if c.Full {
		p.Text += "; no later message is delivered"
	}
	if c.inDoubt() || c.Kind == "unread" && g.stalled[c.owner.ID] == nil {
		g.addRemarks(&p, sharing{c})
	}
	return p
}

const (
	logHasError = "The owner's log has the error."
	usualAdvice = "This is normal if the application commits in batches or has slow handlers. " +
		"It becomes an error after StallTimeout or, without that option, once it is unusually long and over a minute."
)

// message explains a condition that names a message. It offers to skip the message only if nothing
// suggests that another one, or a dependency, is at fault.
func (g *Group) message(c *report, age time.Duration, expired bool) Problem {
	p := Problem{Code: c.Kind, Severity: Error, Offset: c.Offset, Advice: logHasError}
	switch c.Kind {
	case "retrying":
		if p.Text = fmt.Sprintf("offset %d has been retried for %v", c.Offset, age); c.Attempts > 0 {
			p.Text += fmt.Sprintf(" (attempt %d)", c.Attempts)
		}
	case "blocked":
		p.Text = fmt.Sprintf("Run gave up on offset %d, which has been unfinished for %v", c.Offset, age)
		p.Advice += " " + c.blockedAdvice()
	case "stalled":
		p.Text = fmt.Sprintf("offset %d was delivered and has been unfinished for %v", c.Offset, age)
		if p.Advice = c.stalledAdvice(); c.Cause == extension.CausePassed {
			p.Severity, p.Text = Warning, p.Text+", although later messages are finished"
		}
	}
	skip := fmt.Sprint(Command("skip", g.name, c.key), " -offset ", c.Offset)
	// Run blocks a key only if it could not write the dead letter, and then the command could not either.
	// Nor can the command read an expired message.
	if g.reports.HasLetterTopic && !expired && (c.Kind != "blocked" || c.Cause == extension.CauseOutput) {
		skip += deadLetterFlag
	}
	switch {
	case c.Cause == extension.CauseUsual:
		p.Severity, p.Advice = Info, usualAdvice
	case expired && g.reports.HasLetterTopic && c.Cause != extension.CauseOutput: // a handover keeps it
	case c.Cause == extension.CausePostponed:
		p.Code, p.Severity, p.Text = "postponed", Warning, fmt.Sprintf("offset %d has been postponed for %v", c.Offset, age)
		p.Advice, p.Command = logHasError+" The message is retried when the handler asked, and no attempt is counted.", peek(c.key, c.Offset)
	case c.Cause == extension.CauseOutput:
		p.Text = fmt.Sprintf("the outputs of offset %d have been unwritten for %v", c.Offset, age)
		p.Advice = "The messages are probably not at fault. The owner's log has the error, and the owner keeps retrying the write."
		if c.Kind == "blocked" && !c.blameless { // only a refusal of a few outputs can be due to their messages
			p.Advice, p.Command = "The owner's log has the error, and the owner keeps retrying the write. If the outputs may be lost, skip the message.", skip
		}
	case c.inDoubt():
		p.Advice, p.Command = inDoubtAdvice+" "+p.Advice, peek(c.key, c.Offset)
	case c.blameless && c.merged.Code != "":
		p.Advice, p.Command = "Several messages fail or hang, so a dependency "+partlyDown+". "+c.merged.Advice, peek(c.key, c.Offset)
	case c.Cause == extension.CauseUnproven:
		p.Severity, p.Command = Warning, peek(c.key, c.Offset)
		doubt := " The message may be bad, or this may be an outage."
		if c.Letters > 0 {
			doubt = " The message may be as bad as those dead letters, or this may be an outage."
		}
		p.Advice = logHasError + doubt + " It is retried meanwhile, and its attempts are not counted until other calls succeed or MaxOutage has passed. " +
			"A bad message can block its key for good, unless the handler returns Permanent for it."
	case c.Batch:
		p.Advice = "Any message of the batch may be at fault, so do not skip this one. " + p.Advice
		if c.Kind != "stalled" {
			p.Advice += " A batch that fails is split until the bad message is alone."
		}
	case c.blameless:
		p.Command = peek(c.key, c.Offset)
	default:
		p.Advice, p.Command = p.Advice+" "+skipAdvice(skip), skip
	}
	return p
}

const deadLetterFlag = " -dead-letter"

// skipAdvice introduces a command that skips a message.
func skipAdvice(command string) string {
	if strings.HasSuffix(command, deadLetterFlag) {
		return "To let its key go on, skip the message. It becomes a dead letter, which you can replay after a fix."
	}
	return "If the message may stay unprocessed, skip it."
}

// blockedAdvice says how to free a message that Run has given up on.
func (c Condition) blockedAdvice() string {
	remedy := "repair the cause that keeps it from becoming a dead letter."
	if strings.Contains(c.Reason, "neither DeadLetterTopic nor OnDeadLetter") {
		remedy = "set RunOptions.DeadLetterTopic."
	}
	if c.Detail == extension.DetailAttempts {
		return "It has used up RunOptions.MaxAttempts; a restart of the worker tries it again. To set such a message aside, " + remedy
	}
	return "To set such a message aside, " + remedy
}

// stalledAdvice says how to find out why a message is not finished. It mentions Timeout only as the owner
// has reported it.
func (c Condition) stalledAdvice() string {
	if c.Reason == extension.ReasonUncommitted {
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

func (g *Group) adviseOnUnread(c *report, p *Problem) {
	p.Advice = "Its read loop has stopped, or all its handlers are busy. Take a goroutine dump, and restart the worker if it hangs."
	usual := c.Cause == extension.CauseUsual
	if cause := g.stalled[c.owner.ID]; cause != nil {
		p.Severity, p.Command = Warning, Command("why", g.name, cause.key)
		p.Advice = fmt.Sprintf("It is probably busy with a stalled message of %s/%d.", cause.key.Topic, cause.key.Partition)
		usual = usual || cause.Cause == extension.CauseUsual
	}
	if usual {
		p.Severity, p.Advice, p.Command = Info, usualAdvice, ""
	}
}

// throttled explains a wait that the application has asked for.
func (c Condition) throttled(of Partition, age time.Duration) Problem {
	p := Problem{Code: "rate_limited", Severity: Info, Offset: c.Offset, Text: fmt.Sprintf("messages have waited for %v", age)}
	switch {
	case c.Cause == extension.CauseDelayed:
		p.Code, p.Text = "delayed", c.Reason
		p.Advice = "These messages have not failed. The handler gets them again when they are due, and the lag includes them until then."
		return p
	case c.Cause == extension.CauseGathering:
		p.Code, p.Advice = "batching", "Lower BatchOptions.Wait if the lag is too high."
		return p
	case of.Late:
		p.Severity, p.Text = Warning, of.backlog()
	}
	switch c.Reason {
	case extension.ReasonForwardRate:
		p.Advice = "More forwarders cannot help, because the limit is for the whole group. Raise -rate if the lag is too high."
	case extension.ReasonAtCapacity:
		p.Advice = "The forwarder sends as much as the service can take; its progress line shows the limits. " +
			"If the lag keeps growing, give the service more workers or instances, or raise its own rate limit. " +
			"If a single request takes most of -request-timeout, raise that. If requests time out under load, lower -concurrency. " +
			ownRateAdvice
		if of.Late {
			p.Code = "behind"
		}
	default:
		p.Advice = "More workers cannot help, because the limit is for the whole group. Raise RateLimit if the lag is too high."
	}
	return p
}
