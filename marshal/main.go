// Command marshal inspects and operates Marshal groups.
//
//	marshal groups       list the groups
//	marshal state        show a group's members, partition owners, offsets and lag
//	marshal why          explain what blocks a partition, and what to do
//	marshal ui           serve a live status page
//	marshal log          print a group's coordination records and their effects
//	marshal verify       check the coordination topic for protocol violations
//	marshal pause        stop the delivery of a topic or partition in the whole group
//	marshal resume       end a pause
//	marshal drain        move a member's partitions to the others
//	marshal undrain      end a drain
//	marshal peek         print one message
//	marshal skip         finish one message without processing it
//	marshal deadletters  count or export the dead letters of a group
//	marshal replay       hand dead letters to the workers again
//	marshal discard      give up on dead letters, so that they no longer wait
//	marshal seek         set the committed offsets of a running or stopped group
//	marshal forward      run a worker that posts each message to an HTTP service
//	marshal dev          run an in-memory broker with a sample topic
//	marshal demo         run workers through crashes and restarts, then check the result
//	marshal version      print the version
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/typed"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

const usage = `usage: marshal <command> [flags]

  groups       list the groups
  state        show a group's members, partition owners, offsets and lag
  why          explain what blocks a partition, and what to do
  ui           serve a live status page
  log          print a group's coordination records and their effects
  verify       check the coordination topic for protocol violations
  pause        stop the delivery of a topic or partition in the whole group
  resume       end a pause
  drain        move a member's partitions to the others
  undrain      end a drain
  peek         print one message
  skip         finish one message without processing it
  deadletters  count or export the dead letters of a group
  replay       hand dead letters to the workers again
  discard      give up on dead letters, so that they no longer wait
  seek         set the committed offsets of a running or stopped group
  forward      run a worker that posts each message to an HTTP service
  dev          run an in-memory broker with a sample topic
  demo         run workers through crashes and restarts, then check the result
  version      print the version

Run "marshal <command> -h" for details.

Exit code 0: success, even if why finds a problem, 1: the command failed, or verify or demo found
a violation, 2: usage error, 3: the brokers or the coordination topic could not be read.
`

func main() {
	workers.Serve() // the demo starts this program as its workers
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	os.Exit(run(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

var commands = map[string]func(ctx context.Context, args []string, stdout, stderr io.Writer) error{
	"groups":      groups,
	"why":         why,
	"state":       state,
	"ui":          ui,
	"log":         showLog,
	"verify":      verify,
	"pause":       control("pause", aboutPause),
	"resume":      control("resume", aboutResume),
	"drain":       control("drain", aboutDrain),
	"undrain":     control("undrain", aboutUndrain),
	"peek":        peek,
	"skip":        control("skip", aboutSkip),
	"deadletters": deadLetters,
	"replay":      runReplay,
	"discard":     discard,
	"seek":        seek,
	"forward":     runForward,
	"dev":         dev,
	"demo":        demo,
	"version":     version,
}

// run runs a command and returns its exit code.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	if len(args) == 0 {
		fmt.Fprint(stderr, usage)
		return 2
	}
	name := typed.Trim(args[0])
	switch name {
	case "-version", "--version", "-V":
		return run(ctx, []string{"version"}, stdout, stderr)
	case "help", "-h", "-help", "--help":
		if len(args) > 1 && commands[args[1]] != nil {
			return run(ctx, []string{args[1], "-h"}, stdout, stderr)
		}
		fmt.Fprint(stdout, usage)
		return 0
	}
	command := commands[name]
	if command == nil {
		fmt.Fprintf(stderr, "marshal: unknown command %q\n\n%s", name, usage)
		return 2
	}
	var help *helpRequest
	var bad *usageError
	var unreadable *unreadableError
	switch err := kafka.WithWrongBrokerHint(command(ctx, args[1:], stdout, stderr)); {
	case err == nil, errors.Is(err, flag.ErrHelp):
		return 0
	case errors.As(err, &help):
		help.flags.Usage()
		return 0
	case errors.As(err, &bad):
		fmt.Fprintf(stderr, "marshal %s: %v\nRun \"marshal %[1]s -h\" for help.\n", name, err)
		return 2
	case errors.As(err, &unreadable):
		fmt.Fprintf(stderr, "marshal %s: %v\n", name, err)
		return 3
	default:
		fmt.Fprintf(stderr, "marshal %s: %v\n", name, err)
		return 1
	}
}
