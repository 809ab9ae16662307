package diagnose

import (
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
)

// outputFault is what the conditions of one finding have in common. See extension.OutputFacts.
type outputFault struct {
	topic          string
	cut, ofMessage bool
}

func (c *Condition) outputFault() outputFault {
	return outputFault{c.Output.Topic, c.Output.Cut, c.Output.OfMessage}
}

// completed returns f with as much of its topic's name as the other faults reveal beyond doubt. Reasons
// of different lengths cut the same name at different places.
func (f outputFault) completed(others []outputFault) outputFault {
	best := f
	for _, other := range others {
		switch {
		case !f.cut || f.topic == "" || !strings.HasPrefix(other.topic, f.topic):
		case other.cut && strings.HasPrefix(best.topic, other.topic):
		case best.cut && strings.HasPrefix(other.topic, best.topic), other.topic == best.topic:
			best.topic, best.cut = other.topic, other.cut
		default:
			return f // two topics begin this way
		}
	}
	return best
}

// findOutputs finds the faults that partitions with unwritten outputs have in common.
func (g *Group) findOutputs(all Conditions) {
	sharable, own := all.split(func(c *Condition) bool { return c.Output.Sharable })
	down := g.isOutage(own)
	for _, c := range own {
		c.blameless = down
	}
	var faults []outputFault
	for _, c := range sharable {
		if !slices.Contains(faults, c.outputFault()) {
			faults = append(faults, c.outputFault())
		}
	}
	byFault := map[outputFault]Conditions{}
	for _, c := range sharable {
		fault := c.outputFault().completed(faults)
		c.Output.Topic, c.Output.Cut, byFault[fault] = fault.topic, fault.cut, append(byFault[fault], c)
	}
	for fault, s := range byFault {
		if !g.isWidespread(fault, s) {
			continue
		}
		for _, c := range s {
			c.blameless = !fault.ofMessage
		}
		if len(s) > 1 {
			share(failingOutputs(s))
		}
	}
}

// isWidespread reports whether a fault affects too many messages to list them.
func (g *Group) isWidespread(fault outputFault, s Conditions) bool {
	const many = extension.ManyMessages
	messages := s.Messages()
	if !fault.ofMessage {
		return len(s) > 1 || messages >= many
	}
	// Bad messages may be scattered over a few partitions, and each of them needs its own skip.
	inputs := map[string]bool{}
	partitions := 0
	for _, c := range s {
		if !inputs[c.Key.Topic] {
			inputs[c.Key.Topic] = true
			partitions += int(g.w.Partitions(c.Key.Topic))
		}
	}
	return messages >= many*len(s) || messages >= many && len(s) == partitions
}

func failingOutputs(s Conditions) *Finding {
	example := append(s.OfKind(extension.ConditionBlocked), s[0])[0]
	for _, c := range s { // the size that it asks for must be enough for all of them
		if example.Output.Size > 0 && c.Output.Size > example.Output.Size {
			example = c
		}
	}
	return &Finding{Code: OutputFailing, Severity: Error, Conditions: s, Example: example}
}
