package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/admin/deadletters"
	"github.com/kafka-marshal/marshal/internal/admin/explain"
)

const aboutReplay = `
Hands the messages of a group's waiting dead letters to its workers again, and waits for the outcome.
Each partition's owner reads the original message and passes it to the handler of Run. Other groups
see nothing. A message that fails again is a new dead letter; a second run repeats no other message.
If the command is interrupted, the workers go on. Run it again to follow them, or with -cancel to end
all of the group's replays, whose remaining dead letters then stay waiting.

If retention has removed a message, its owner rebuilds it from the dead letter. For that the workers
need Read permission on the dead-letter topic.

A replayed message can be OLDER than messages that its key has seen since, and overwrite their
effect. -n counts these superseded messages, and -no-superseded leaves them out. Both flags read the
source partitions, which needs Read permission on them. marshal deadletters -superseded lists them.
` + supersededAdvice + `
Any other message with a key is possibly superseded if it has expired, or if its topic has gained
partitions since. -no-superseded leaves it out as well, and then exits with code 1.

Without -force, a dead letter whose replay may do harm stays waiting. The messages of a compacted topic
are states, so -no-superseded applies to them; finding that out needs DescribeConfigs permission. A dead
letter that is older than the group's history in the coordination topic may have been dealt with already.

  marshal replay -group billing -n
  marshal replay -group billing -error "connection refused" -since 12h -no-superseded

With -topic, -partition and -offset, it replays one message, each time it is run. The message needs
no dead letter, so this also undoes marshal skip and marshal discard. It needs no -force.

  marshal replay -group billing -topic orders -partition 3 -offset 1042

With -json, the output is one object. "group", "by", "reason" and "dry_run" repeat the request.
  "waiting"       the number of dead letters that were waiting at the start, whatever the filters
  "selected"      how many of them this run takes, which the next nine fields add up to
  "pending"       not finished yet; with -n, would be replayed
  "handled", "failed_again"
  "skipped"       skipped or discarded by an operator while the command ran
  "omitted"       left out, because their replay may do harm
  "differs"       the source offset holds another message now
  "gone"          the source offset holds no message, and the dead letter cannot replace it
  "refused"       the owner does not use Run, no worker reads the topic, or the replay was cancelled
  "unfinished"    the group has yet to finish the offset, and delivers it as usual
  "superseded"    how many are superseded or may be; -1 if that was not checked
  "possibly_superseded"  those of them for which it is unknown
  "expired"       how many come from their dead letters; 0 if "superseded" is -1
  "undecided"     the omitted ones that are possibly superseded or older than the group's history
  "before_history"  the latter
  "recorded"      the pending messages that the workers deliver even after the command has ended
  "deferred"      matching dead letters beyond the 200,000 that one run takes
  "not_replayed"  the first 100 that differ, are gone, refused or unfinished
  "partitions"    those with pending messages, with the owner in "client"
  "errors"        with -n, each "error" of the selected ones with its "count"; * stands for any text
  "notes", "error"
With -cancel, it has the fields that marshal pause -h lists, and "selected" counts the pending messages.

Exit code 0: every message was delivered, even if it failed again, or was left out as superseded,
1: a name or the offset does not exist, a member is too old, or some messages were not delivered,
including undecided ones, 2: usage error,
3: the brokers or a topic could not be read or written.
`

const (
	progressEvery    = 2 * time.Second
	shownNotReplayed = 10
)

// seekInstead is for an operator who takes "replay" to mean reading a topic again.
const seekInstead = "This command replays dead letters; to process all recent messages again, use marshal seek -back"

// replayReport is the JSON output of marshal replay.
type replayReport struct {
	Group  string `json:"group"`
	Reason string `json:"reason,omitempty"`
	DryRun bool   `json:"dry_run"`
	selectionReport
	marshal.ReplayResult
	Error string `json:"error,omitempty"`
}

// replayer is one run of marshal replay.
type replayer struct {
	*letterTool
	options marshal.ReplayOptions
	unit    string // what the counts count
	survey  deadletters.Survey
	cancel  bool

	shownAt    time.Time // when progress was last shown
	shownNotes []string
	joined     bool // the command has joined the group, so it may have written requests
}

func runReplay(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	r := &replayer{letterTool: newLetterTool("replay", aboutReplay, stdout, stderr), unit: "dead letter"}
	if err := r.parseFlags(args); err != nil {
		return err
	}
	if r.cancel {
		return r.withPatience(ctx, r.runCancel)
	}
	return r.withPatience(ctx, r.run)
}

func (r *replayer) parseFlags(args []string) error {
	f := r.flags
	r.acceptControlFlags("count what would be replayed, and what is superseded or gone, and list the errors")
	f.BoolVar(&r.options.OmitSuperseded, "no-superseded", false, "leave out each message that is older than another message of its key, or may be; for states, not for events")
	f.BoolVar(&r.options.Force, "force", false, "also replay the dead letters whose replay may do harm; it does not override -no-superseded")
	f.BoolVar(&r.cancel, "cancel", false, "end all of the group's unfinished replays; their dead letters stay waiting")
	f.Lookup("offset").Usage = "`offset` of the one message to replay; needs -topic and -partition"
	if err := r.parse(args); err != nil {
		return err
	}
	if r.cancel {
		return r.checkCancel()
	}
	if r.options.ControlOptions = r.control; !isSet(f, "offset") {
		return nil
	}
	r.unit = "message"
	for _, name := range filterFlags {
		if !slices.Contains(placeFlags, name) && isSet(f, name) {
			return usagef("-offset and -%s cannot be combined", name)
		}
	}
	return nil
}

func (r *replayer) run(ctx context.Context, admin *marshal.Admin) (err error) {
	report := replayReport{Group: r.group, Reason: r.options.Reason, DryRun: r.options.DryRun}
	r.options.Progress, r.survey = r.showProgress, *r.newSurvey()
	surveyed := deadletters.WithSurvey(ctx, &r.survey)
	if isSet(r.flags, "offset") {
		report.ReplayResult, err = admin.ReplayMessage(surveyed, r.group, r.filter.Topic, int32(r.partition), r.offset, r.options)
	} else {
		report.ReplayResult, err = admin.Replay(surveyed, r.group, r.filter, r.options)
	}
	result := &report.ReplayResult
	report.selectionReport = newSelectionReport(&r.survey)
	// A preview is useful before the workers are upgraded, too.
	started := err == nil || r.joined || r.options.DryRun && errors.Is(err, marshal.ErrMemberTooOld)
	var lines []string
	if result.Selected == 0 && !isSet(r.flags, "offset") {
		lines = r.reportNoMatch(ctx, admin, "Nothing to do: group", err)
		if len(lines) > 0 && isSet(r.flags, "since") {
			lines = append(lines, seekInstead+".")
		}
	} else if started {
		lines = append(r.describe(result), r.nextSteps(result)...)
	}
	if err = r.failure(ctx, result, started, err); err != nil {
		report.Error = err.Error()
	}
	if r.json() {
		return cmp.Or(err, printRecordJSON(r.stdout, report))
	}
	return cmp.Or(err, printLines(r.stdout, lines))
}

// failure returns the command's error, which selects the exit code.
func (r *replayer) failure(ctx context.Context, result *marshal.ReplayResult, started bool, err error) error {
	_, missing := errors.AsType[*marshal.NotFoundError](err)
	// A script must not take the undecided ones for replaced states, and discard them.
	left := result.Differs + result.Gone + result.Refused + result.Unfinished + result.Deferred + result.Undecided
	switch {
	case err == nil && (left == 0 || r.options.DryRun):
		return nil
	case err == nil && left == result.Undecided:
		return fmt.Errorf("left %s waiting for you to decide about", count(left, r.unit))
	case err == nil:
		return fmt.Errorf("could not replay %s", count(left, r.unit))
	case errors.Is(err, deadletters.ErrNoTopic):
		return fmt.Errorf("%w. %s", r.explain(ctx, err), seekInstead)
	case r.joined && result.Pending > 0:
		return fmt.Errorf("%w. To cancel the replay: %s", r.explain(ctx, err), r.cancelCommand())
	case started, missing, errors.Is(err, marshal.ErrMemberTooOld):
		return r.explain(ctx, err)
	}
	return &unreadableError{r.explain(ctx, err)}
}

// showProgress writes to stderr, where it does not disturb -json.
func (r *replayer) showProgress(p marshal.ReplayResult) {
	r.progressed()
	if r.joined = true; p.Recorded == 0 { // it has not begun, or is over
		return
	}
	if time.Since(r.shownAt) >= progressEvery {
		r.shownAt = time.Now()
		total := p.Selected - p.Omitted
		r.notef("%d of %d done: %d handled, %d failed again", total-p.Pending, total, p.Handled, p.FailedAgain)
	}
	for _, note := range p.Notes {
		if !slices.Contains(r.shownNotes, note) {
			r.notef("%s", printable(note))
		}
	}
	r.shownNotes = p.Notes
}

// describe returns the lines of the final report.
func (r *replayer) describe(p *marshal.ReplayResult) []string {
	total := r.survey.Waiting
	if isSet(r.flags, "offset") { // the message need not have a dead letter
		total = p.Selected
	}
	group, all := printable(r.group), count(total, r.unit)
	lines := []string{fmt.Sprintf("Replayed %d of %s in group %s.", p.Handled+p.FailedAgain, all, group)}
	add := func(n int, text string) {
		if n > 0 {
			lines = append(lines, fmt.Sprintf("  %*d %s", len(fmt.Sprint(total)), n, text))
		}
	}
	add(p.Handled, "handled")
	add(p.FailedAgain, "failed again: each is a new dead letter")
	add(p.Skipped, "skipped or discarded by an operator")
	if r.options.DryRun {
		lines[0] = fmt.Sprintf("Dry run: would replay %d of %s in group %s.", p.Pending, all, group)
	} else {
		add(p.Recorded, "pending: the workers continue without this command")
		add(p.Pending-p.Recorded, "pending, but not known to be recorded: run this command again")
	}
	replaced, doubtful, leftOut := p.Omitted-p.Undecided, p.Undecided-p.BeforeHistory, ", and left out"
	if !r.options.OmitSuperseded {
		leftOut += " because the topic is compacted"
	}
	add(replaced, "superseded by a later message of the same key"+leftOut)
	add(doubtful, "possibly superseded"+leftOut)
	add(p.BeforeHistory, "older than the group's history, and left out")
	if others := p.Superseded - p.PossiblySuperseded - replaced; r.options.OmitSuperseded || !r.options.DryRun {
		add(others, "superseded, but already requested by an earlier run")
	} else {
		add(others, "superseded: older than another message of the same key; -no-superseded leaves them out")
		add(p.PossiblySuperseded-doubtful, "possibly superseded; -no-superseded leaves them out")
	}
	add(p.Differs, "different: the offset holds another message now, so the topic was truncated or re-created")
	add(p.Gone, "gone: the offset holds no message now, as after retention or compaction")
	add(p.Refused, "refused: the owner does not use Run, no worker reads the topic, or the replay was cancelled")
	add(p.Unfinished, "unfinished: the group has yet to finish the offset, and delivers it as usual")
	add(total-p.Selected-p.Deferred, unmatchedText)
	for _, m := range p.NotReplayed[:min(len(p.NotReplayed), shownNotReplayed)] {
		lines = append(lines, fmt.Sprintf("Not replayed: %s offset %d (%s)", keyName(m.Topic, m.Partition), m.Offset, m.Outcome))
	}
	if more := p.Differs + p.Gone + p.Refused + p.Unfinished - shownNotReplayed; more > 0 {
		lines = append(lines, fmt.Sprintf("Not replayed: %d more", more))
	}
	for _, note := range p.Notes {
		lines = append(lines, printable(note))
	}
	if p.Deferred > 0 {
		lines = append(lines, fmt.Sprintf("One run takes at most %d dead letters. Run it again for the other %d, with a filter such as "+
			"-since if many stay waiting.", p.Selected-p.BeforeHistory, p.Deferred))
	}
	if !isSet(r.flags, "offset") {
		lines = append(lines, errorParagraph(&r.survey, p.Selected, "selected")...)
	}
	return lines
}

// nextSteps returns the paragraph of advice that ends the report.
func (r *replayer) nextSteps(p *marshal.ReplayResult) (lines []string) {
	one, hopeless := isSet(r.flags, "offset"), p.FailedAgain+p.Differs+p.Gone
	// A discard with the same filters takes all that stays waiting, so it is offered only if all of that
	// is of one kind.
	others := p.Pending + p.Deferred + p.Refused + p.Unfinished + r.survey.Unreadable
	if p.FailedAgain > 0 {
		lines = append(lines, "To see the new errors: marshal deadletters"+r.selection("error", "since", "until", "dead-letter-topic"))
	}
	if p.Differs+p.Gone > 0 && !one {
		lines = append(lines, "To export the dead letters that are waiting: marshal deadletters -json"+r.selection())
	}
	if hopeless > 0 && others+p.Omitted == 0 && !r.options.DryRun && (p.FailedAgain == 0 || r.selectsNewLetters()) {
		lines = append(lines, "To give up on those that are still waiting, preview a discard: "+r.discardCommand())
	}
	superseded := p.Omitted - p.BeforeHistory // or possibly so, and left out
	if superseded > 0 || p.Superseded > 0 && r.options.DryRun {
		lines = append(lines, supersededAdvice)
		if !one && p.Superseded > p.PossiblySuperseded {
			lines = append(lines, "To list the superseded ones: "+r.supersededCommand())
		}
		if !one && p.Undecided > p.BeforeHistory {
			lines = append(lines, `Compare the possibly superseded ones with your own data. They have "superseded":null in: marshal deadletters -json`+r.selection())
		}
	}
	switch {
	case superseded > 0 && !r.options.OmitSuperseded:
		lines = append(lines, "To replay them all the same, preview that: marshal replay -n -force"+r.selectionSinceHistory(p))
	case superseded > 0 && !r.options.DryRun:
		lines = append(lines, "If they are events, preview their replay: marshal replay -n"+r.selection())
	}
	if superseded > 0 && !r.options.DryRun && hopeless+others+p.Undecided == 0 && !one {
		lines = append(lines, "Only if all of them are replaced states, preview a discard: "+r.discardCommand())
	}
	if p.BeforeHistory > 0 {
		old := r.selectionBeforeHistory()
		lines = append(lines, "To look at those that are older than the history: marshal deadletters"+old,
			"If they were dealt with, preview a discard: marshal discard -n"+old,
			"If they were not, preview their replay, and add -no-superseded for states: marshal replay -n -force"+old)
	}
	return paragraph(lines)
}

// selectionBeforeHistory returns the flags that select those of the same dead letters that are older than the
// group's history.
func (r *replayer) selectionBeforeHistory() string {
	if until := r.filter.Until; !until.IsZero() && until.Before(r.survey.HistoryStart) {
		return r.selection()
	}
	return r.selection("until") + explain.Flag("until", r.survey.HistoryStart.Format(time.RFC3339))
}

// selectionSinceHistory is like selectionBeforeHistory for the others.
func (r *replayer) selectionSinceHistory(p *marshal.ReplayResult) string {
	if p.BeforeHistory == 0 {
		return r.selection()
	}
	return r.selection("since") + explain.Flag("since", r.survey.HistoryStart.Format(time.RFC3339))
}

// selectsNewLetters reports whether the filters are sure to match the dead letter of a message that has
// failed again. It is written later, and may have another error or go to another topic.
func (r *replayer) selectsNewLetters() bool {
	return r.filter.Error == "" && r.filter.Until.IsZero() && r.filter.DeadLetterTopic == ""
}
