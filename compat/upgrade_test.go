//go:build compat

package compat

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

func TestGroupSurvivesAnUpgradeARollbackAndASecondUpgrade(t *testing.T) {
	forEachReleaseInParallel(t, builtReleases, testUpgradeAndRollBack)
}

func testUpgradeAndRollBack(t *testing.T, release version) {
	f := newFleet(t, release)
	f.start("released-1", "released-2")

	t.Log("rolling upgrade")
	f.start("current-1")
	f.stop("released-1")
	f.start("current-2")
	f.stop("released-2")

	t.Log("rollback after kill -9")
	f.kill("current-1", "current-2")
	f.start("released-3", "released-4")

	t.Log("second upgrade, during which a released worker crashes")
	f.start("current-3")
	f.kill("released-3")
	f.start("current-4")
	f.stop("released-4")

	assert.LessOrEqual(t, len(f.finish(0).Handovers), len(f.started)*partitions, "partitions move back and forth")
	assertKept(t, release, f.membershipLogFields)
}

func TestAllVersionsShareAGroup(t *testing.T) {
	t.Parallel()
	f := newFleet(t, lastRelease)
	f.template.Read = workers.Run
	names := []string{"current-1"}
	for _, release := range builtReleases {
		names = append(names, string(release)+"-1")
	}
	f.partitions = int32(2*len(names) - 1) // each version gets one or two partitions, however many releases there are
	require.NoError(t, f.DeleteTopic(topic))
	require.NoError(t, f.CreateTopic(topic, f.partitions, nil))
	f.start(names...)
	for _, name := range names { // each version leaves and joins the others
		f.stop(name)
		f.start(name + "-again")
	}
	assert.LessOrEqual(t, len(f.finish(0).Handovers), len(f.started)*int(f.partitions), "partitions move back and forth")
}

var (
	quoted          = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)
	membershipEvent = regexp.MustCompile(`.* event=(MemberJoined|MemberLeft|MemberEvicted).*`)
)

// membershipLogFields returns the fields that one version's workers logged with membership events.
func (f *fleet) membershipLogFields(v version) []string { return f.logFields(v, membershipEvent) }

// logFields returns the fields of the matching lines in the logs of one version's workers. The pattern's
// first group names the line.
func (f *fleet) logFields(v version, pattern *regexp.Regexp) (fields []string) {
	for _, name := range f.started {
		if f.versionOf(name) != v {
			continue
		}
		for _, line := range pattern.FindAllStringSubmatch(f.applicationLog(name), -1) {
			for pair := range strings.FieldsSeq(quoted.ReplaceAllString(line[0], "")) {
				key, _, _ := strings.Cut(pair, "=")
				fields = append(fields, line[1]+" has log field "+key)
			}
		}
	}
	return fields
}

// inBothDirections runs a test in which a worker reads what one of the other version wrote.
func inBothDirections(t *testing.T, test func(f *fleet, writer, reader string)) {
	forEachReleaseInParallel(t, builtReleases, func(t *testing.T, release version) {
		for writer, reader := range map[string]string{"released-1": "current-1", "current-1": "released-1"} {
			t.Run("written by "+writer, func(t *testing.T) {
				t.Parallel()
				test(newFleet(t, release), writer, reader)
			})
		}
	})
}

func TestWorkerJoinsFromASnapshotWrittenByAnotherVersion(t *testing.T) {
	inBothDirections(t, func(f *fleet, writer, reader string) {
		f.start(writer)
		f.joinFromSnapshot(reader, f.logEnd())
		f.stop(writer)
		assert.Zero(f.t, f.finish(0).Duplicates)
	})
}

func TestWorkerResumesFromKafkaOffsetsCommittedByAnotherVersion(t *testing.T) {
	inBothDirections(t, func(f *fleet, writer, reader string) {
		f.start(writer)
		f.stop(writer)
		require.NoError(f.t, f.DeleteTopic(marshal.MarshalTopic))
		f.start(reader)
		assert.Zero(f.t, f.finish(0).Duplicates)
	})
}

// A worker that mistook the other version's lagging commit for an operator's offset reset would rewind
// to that offset.
func TestLaggingKafkaOffsetOfAnotherVersionIsNotTakenForAReset(t *testing.T) {
	inBothDirections(t, func(f *fleet, writer, reader string) {
		f.start(writer)
		f.stop(writer)
		for _, o := range f.offsets() {
			o.Offset--
			f.commit(o)
		}
		f.start(reader)
		assert.Zero(f.t, f.finish(0).Duplicates)
	})
}

// A consumer outside Marshal joins Kafka's group of the same ID and commits an offset. The partition's
// owner, of the current version, notes that in coordination records, which the release then reads.
func TestMixedVersionGroupToleratesACommitByANonMarshalConsumer(t *testing.T) {
	forEachReleaseInParallel(t, builtReleases, testStrayCommit)
}

func testStrayCommit(t *testing.T, release version) {
	f := newFleet(t, release)
	f.start("released-1", "current-1")
	partition := slices.IndexFunc(f.offsets(), func(o committedOffset) bool { return o.owner() == "current-1" })
	before := f.logEnd()

	stray, err := kgo.NewClient(kgo.SeedBrokers(f.Addrs()...), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit())
	require.NoError(t, err)
	defer stray.Close()
	f.await("the stray consumer to join", func() bool {
		info := f.Kfake().GroupInfo(group)
		_, generation := stray.GroupMetadata()
		return generation > 0 && info.State == "Stable"
	})
	record := &kgo.Record{Topic: topic, Partition: int32(partition), Offset: f.produced + 5}
	f.produce(10)
	require.NoError(t, stray.CommitRecords(t.Context(), record))
	f.await("a directive about the stray consumer", func() bool { return f.count("directive", before) > 0 })
	f.verify()

	before = f.logEnd()
	stray.Close()
	f.awaitCommits()
	f.await("a directive about its departure", func() bool { return f.count("directive", before) > 0 })
	f.start("released-2") // this worker replays the coordination records about the non-Marshal consumer
	f.stop("released-1", "released-2")
	f.joinFromSnapshot("released-3", f.logEnd())
	f.stop("current-1")
	assert.Zero(t, f.finish(0).Duplicates)
}
