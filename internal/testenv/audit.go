package testenv

import (
	"slices"
	"strings"

	"github.com/kafka-marshal/marshal/internal/protocol/audit"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// ExpectForeign declares that the test writes records that no member would. Audit then accepts
// them, and fails if there are none.
func (b *Broker) ExpectForeign(reason string) { b.ForeignReason = reason }

// AuditTopic makes Audit check another coordination topic besides the default one.
func (b *Broker) AuditTopic(name string) { b.audited[name] = true }

// RecreateTopic re-creates a topic. For a coordination topic, Audit then accepts records from
// members that joined the old one, and whose history is therefore a different one.
func (b *Broker) RecreateTopic(name string, partitions int32, configs map[string]string) error {
	b.recreated = b.recreated || b.audited[name]
	return b.Cluster.RecreateTopic(name, partitions, configs)
}

// DeleteTopic deletes a topic. It affects Audit as RecreateTopic does.
func (b *Broker) DeleteTopic(name string) error {
	b.recreated = b.recreated || b.audited[name]
	return b.Cluster.DeleteTopic(name)
}

// Audit clears all faults, calls replay for each coordination topic, and returns the findings
// that the test did not declare.
func (b *Broker) Audit(replay func(topic string, report func(where, finding string)) error) (problems []string) {
	b.clearFaults()
	if b.SkipAudit != "" {
		return nil
	}
	sawForeign := false
	for topic := range b.audited {
		if _, _, err := b.Offsets(topic, lease.Shards-1); err != nil {
			continue // never created
		}
		findings := map[string][]string{} // by record
		var records []string
		err := replay(topic, func(where, finding string) {
			if findings[where] == nil {
				records = append(records, where)
			}
			findings[where] = append(findings[where], finding)
		})
		for _, where := range records {
			ofOldTopic := b.recreated && slices.ContainsFunc(findings[where], neverJoined)
			for _, finding := range findings[where] {
				switch {
				case ofOldTopic && (neverJoined(finding) || strings.Contains(finding, "has read a different history")):
				case b.ForeignReason != "" && strings.HasPrefix(finding, audit.Foreign.String()):
					sawForeign = true
				default:
					problems = append(problems, where+": "+finding)
				}
			}
		}
		if err != nil {
			return append(problems, err.Error())
		}
	}
	if b.ForeignReason != "" && !sawForeign {
		problems = append(problems, "expected foreign records but found none: "+b.ForeignReason)
	}
	return problems
}

func neverJoined(finding string) bool { return strings.HasSuffix(finding, "has never joined") }
