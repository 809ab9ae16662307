package kafka

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// The topic settings that the coordination protocol depends on.
const (
	cleanupPolicy   = "cleanup.policy"
	uncleanElection = "unclean.leader.election.enable"
	minISR          = "min.insync.replicas"
	timestampType   = "message.timestamp.type"
	retentionMillis = "retention.ms"
	retentionBytes  = "retention.bytes"
	maxMessageBytes = "max.message.bytes"
)

// remoteStorage is read only for the retention of dead letters.
const remoteStorage = "remote.storage.enable"

const (
	wantedReplicas  = 3
	defaultReplicas = -1 // the broker's default.replication.factor

	minRetention      = time.Hour
	minRetentionBytes = 64 << 20 // about an hour of heartbeats from 100 workers
	minMessageBytes   = 1 << 20
	// wantedMessageBytes is the default of current Kafka versions. That of 2.4 is below 1 MiB.
	wantedMessageBytes = "1048588"
)

// setting is a topic-level configuration entry.
type setting struct{ name, value string }

func (s setting) String() string { return s.name + "=" + s.value }

// settings returns the settings for a new topic with the given replication factor.
func (s TopicSpec) settings(replicas int) []setting {
	settings := []setting{{cleanupPolicy, "delete"}, {uncleanElection, "false"}}
	if replicas != defaultReplicas {
		settings = append(settings, minISRFor(replicas))
	}
	return append(settings, setting{timestampType, "LogAppendTime"}, s.retention(), setting{maxMessageBytes, wantedMessageBytes})
}

func (s TopicSpec) retention() setting {
	return setting{retentionMillis, strconv.FormatInt(s.Retention.Milliseconds(), 10)}
}

// minISRFor returns a min.insync.replicas that lets writes continue while one replica is down.
func minISRFor(replicas int) setting {
	if replicas >= wantedReplicas {
		return setting{minISR, "2"}
	}
	return setting{minISR, "1"}
}

// adminCommands builds the Kafka command lines that errors and warnings recommend.
type adminCommands struct {
	spec   TopicSpec
	server string
}

func (a adminCommands) create(replicas int) string {
	var b strings.Builder
	fmt.Fprintf(&b, "kafka-topics.sh --bootstrap-server %s --create --topic %s --partitions %d --replication-factor %d",
		a.server, a.spec.Name, a.spec.Partitions, replicas)
	for _, s := range a.spec.settings(replicas) {
		fmt.Fprintf(&b, " --config %v", s)
	}
	return b.String()
}

func (a adminCommands) addPartitions() string {
	return fmt.Sprintf("kafka-topics.sh --alter --topic %s --partitions %d --bootstrap-server %s",
		a.spec.Name, a.spec.Partitions, a.server)
}

func (a adminCommands) set(s setting) string {
	return fmt.Sprintf("kafka-configs.sh --bootstrap-server %s --alter --entity-type topics --entity-name %s --add-config %v",
		a.server, a.spec.Name, s)
}

func (a adminCommands) addReplicas() string {
	return fmt.Sprintf("kafka-reassign-partitions.sh --bootstrap-server %s --execute --reassignment-json-file plan.json; "+
		"when that has finished, run: %s", a.server, a.set(minISRFor(wantedReplicas)))
}

// topicSetup is what the cluster reports about the coordination topic.
type topicSetup struct {
	configs  map[string]string // a setting that the broker does not report is not checked
	replicas int               // of the partition with the fewest; 0 if not reported
	brokers  int               // live brokers
	created  bool              // by this process, just now
}

// check returns an error for settings that break the protocol and warnings for those that weaken it.
func (t topicSetup) check(admin adminCommands) (warnings []string, err error) {
	problem := func(effect string, fix setting) string {
		return fmt.Sprintf("%s is %s: %s; set it to %s with: %s", fix.name, t.configs[fix.name], effect, fix.value, admin.set(fix))
	}
	refuse := func(effect string, fix setting) { err = errors.Join(err, errors.New(problem(effect, fix))) }
	warn := func(effect string, fix setting) { warnings = append(warnings, problem(effect, fix)) }

	if t.compacted() {
		refuse("compaction removes records that workers still need", setting{cleanupPolicy, "delete"})
	}
	if strings.EqualFold(t.configs[uncleanElection], "true") {
		refuse("an unclean election can lose confirmed claims", setting{uncleanElection, "false"})
	}
	if w := t.checkReplicas(admin); w != "" {
		warnings = append(warnings, w)
	}
	if v, ok := t.configs[timestampType]; ok && v != "LogAppendTime" {
		warn("displayed times come from the workers' clocks, and a new or long-stopped group may start more slowly",
			setting{timestampType, "LogAppendTime"})
	}
	switch isr, _ := strconv.Atoi(t.configs[minISR]); {
	case t.replicas == 0:
	case isr > t.replicas:
		warn(fmt.Sprintf("with replication factor %d, brokers may refuse every write", t.replicas), minISRFor(t.replicas))
	case isr == t.replicas && isr > 1:
		warn("workers stop while any one replica is down", minISRFor(t.replicas))
	case isr == 1 && t.replicas >= wantedReplicas:
		warn("losing one broker can lose confirmed claims", minISRFor(t.replicas))
	}
	if t.limitBelow(retentionMillis, minRetention.Milliseconds()) {
		warn("with less than an hour, a group's last snapshot may be deleted", admin.spec.retention())
	}
	if t.limitBelow(retentionBytes, minRetentionBytes) {
		warn("the topic may keep less than the hour of records that it needs", setting{retentionBytes, "-1"})
	}
	if t.limitBelow(maxMessageBytes, minMessageBytes) {
		warn("the records of a large group need up to 1 MiB", setting{maxMessageBytes, wantedMessageBytes})
	}
	return warnings, err
}

func (t topicSetup) compacted() bool { return strings.Contains(t.configs[cleanupPolicy], "compact") }

// checkReplicas returns a warning if the replication factor is too low.
func (t topicSetup) checkReplicas(admin adminCommands) string {
	if t.replicas == 0 || t.replicas >= wantedReplicas {
		return ""
	}
	warning := fmt.Sprintf("replication factor %d: losing one broker can stop workers or lose confirmed claims; use 3 in production", t.replicas)
	if t.brokers == 1 && !t.created {
		return warning // most likely a development broker, where there is nothing to repair
	}
	return warning + ". With three brokers up, list three replicas for each partition in plan.json and run: " + admin.addReplicas()
}

// limitBelow reports whether a numeric setting is below least. A negative value means no limit.
func (t topicSetup) limitBelow(name string, least int64) bool {
	n, err := strconv.ParseInt(t.configs[name], 10, 64)
	return err == nil && n >= 0 && n < least
}
