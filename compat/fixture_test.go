//go:build compat

package compat

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
	"github.com/kafka-marshal/marshal/internal/protocol/wire"
	"github.com/kafka-marshal/marshal/testutil"
)

var recording = flag.Bool("record", false, "have the TestRecord tests write the fixtures of the last release")

// fixture is what a group of released workers left in Kafka.
type fixture struct {
	release version

	TopicIDs map[string][]byte
	Offsets  []committedOffset
	Digests  map[int64]string // hashes of the replayed records and state, by the offset where the replay starts: 0, or just before a snapshot
	Running  int64            // after this many records, workers own partitions
	Records  [][]byte         // the group's coordination records, from offset 0

	Held     *heldBack `json:",omitempty"` // only in a checkpoint fixture
	Recovery *recovery `json:",omitempty"` // only in a recovery or restore fixture
}

// The kinds of fixtures. Each is a directory with one file per release.
const (
	groupFixtures      = "testdata"
	checkpointFixtures = "testdata/checkpoints"
	deadLetterFixtures = "testdata/letters"
	recoveryFixtures   = "testdata/recovery"
	restoreFixtures    = "testdata/restore"
)

func readFixture(t *testing.T, kind string, release version, into any) {
	text, err := os.ReadFile(filepath.Join(kind, string(release)+".json"))
	require.NoError(t, err, "see doc.go for how to record the fixtures of a new release")
	require.NoError(t, json.Unmarshal(text, into))
}

func writeFixture(t *testing.T, kind string, value any) {
	text, err := json.MarshalIndent(value, "", "\t")
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(kind, 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(kind, string(lastRelease)+".json"), append(text, '\n'), 0o644))
}

func skipUnlessRecording(t *testing.T) {
	if !*recording {
		t.Skip("runs only with -record")
	}
	t.Parallel()
}

func loadFixture(t *testing.T, kind string, release version) fixture {
	x := fixture{release: release}
	readFixture(t, kind, release, &x)
	return x
}

// restore returns a fleet without workers whose broker has the fixture's topics and these records. The
// records are older than a lease, so the output of the marshal command does not change during a test.
func (x fixture) restore(t *testing.T, records [][]byte) *fleet {
	f := newFleet(t, x.release, testutil.WithDataDir(x.dataDir(t)))
	for name, id := range x.TopicIDs {
		require.Equal(t, [16]byte(id), f.Kfake().TopicInfo(name).TopicID, "the ID of %s was not restored", name)
	}
	written := time.Now().Add(-10 * time.Minute)
	for _, value := range records {
		_, err := f.Produce(marshal.MarshalTopic, shard, testutil.Message{Key: []byte(group), Value: value, Time: written})
		require.NoError(t, err)
	}
	switch {
	case x.Held != nil:
		f.produce(x.Held.End)
	case x.Recovery != nil:
		f.produceInvoices()
		f.produceInvoice(crashPartition, crashOffset)
	default:
		f.produce(x.Offsets[0].Offset)
	}
	return f
}

// dataDir returns a broker data directory with empty topics under the fixture's topic IDs, which
// the records and offset metadata refer to. The embedded broker has no API for choosing an ID.
func (x fixture) dataDir(t *testing.T) string {
	dir := t.TempDir()
	broker := testutil.NewCluster(t, testutil.WithDataDir(dir),
		testutil.WithTopic(topic, partitions), testutil.WithTopic(marshal.MarshalTopic, lease.Shards))
	var replacements []string
	for name, recorded := range x.TopicIDs {
		generated := broker.Kfake().TopicInfo(name).TopicID[:]
		replacements = append(replacements, base64.StdEncoding.EncodeToString(generated), base64.StdEncoding.EncodeToString(recorded))
	}
	broker.Close()
	path := filepath.Join(dir, "topics.json")
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, []byte(strings.NewReplacer(replacements...).Replace(string(text))), 0o600))
	return dir
}

// digest hashes the effect of every coordination record and the final state, as v replays them.
func (f *fleet) digest(v version) string {
	h := sha256.New()
	for _, r := range decodeAll[marshal.LogRecord](f.t, f.cli(v, "log -all")) {
		fmt.Fprintln(h, r.Offset, r.Kind, r.Instance, r.Replayed, len(r.Findings))
		for _, c := range r.Changes {
			fmt.Fprintln(h, c.Kind, c.Topic, c.Partition, c.Client, c.Instance, c.By, c.Epoch, c.Offset)
		}
	}
	state := f.state(v)
	for _, i := range state.Instances {
		fmt.Fprintln(h, i.Instance, i.Client, i.Parked, i.TTL, i.Claims)
	}
	for _, k := range state.Keys {
		fmt.Fprintln(h, k.Topic, k.Partition, k.Instance, k.Client, k.Epoch, k.Token, k.Next, k.Parts)
	}
	return fmt.Sprintf("%x", h.Sum(nil))
}

// replay restores the records from offset start on, and checks that the current version computes the
// recorded digest from them.
func (x fixture) replay(t *testing.T, start int64) *fleet {
	f := x.restore(t, x.Records)
	require.NoError(t, f.DeleteRecords(marshal.MarshalTopic, shard, start))
	f.verify() // compares the world state's digest with each snapshot
	require.Equal(t, x.Digests[start], f.digest(current))
	return f
}

func TestCurrentVersionResumesAGroupRecordedByEachRelease(t *testing.T) {
	forEachReleaseInParallel(t, releases, func(t *testing.T, release version) {
		x := loadFixture(t, groupFixtures, release)
		for start := range x.Digests {
			t.Run(fmt.Sprint("from offset ", start), func(t *testing.T) {
				f := x.replay(t, start)
				f.start("current-1")
				f.finish(x.Offsets[0].Offset)
			})
		}
		t.Run("from Kafka offsets alone", func(t *testing.T) {
			f := x.restore(t, nil)
			for _, o := range x.Offsets {
				f.commit(o)
			}
			f.start("current-1")
			f.finish(x.Offsets[0].Offset)
		})
	})
}

func TestRecordGroup(t *testing.T) {
	skipUnlessRecording(t)
	f := newFleet(t, lastRelease)
	var x fixture
	starts := []int64{0}
	joinFromSnapshot := func(name string) {
		x.readNewRecords(f)
		starts = append(starts, int64(len(x.Records)))
		f.joinFromSnapshot(name, int64(len(x.Records)))
	}
	f.template.Options.ClaimEntireTopic = true
	f.start("released-whole")
	f.stop("released-whole")
	f.template.Options.ClaimEntireTopic = false
	f.start("released-1", "released-2")
	joinFromSnapshot("released-3")
	x.Running = f.logEnd()
	f.cli(lastRelease, "seek -topic orders -partition 2 -offset 1")
	f.kill("released-1")
	f.template.Keep, f.template.Options.RestartGrace = true, leaseTTL
	f.start("released-parked")
	f.stop("released-parked")
	f.template.Keep = false
	joinFromSnapshot("released-4")
	f.stop("released-2", "released-3", "released-4")
	x.complete(f, starts...)
	writeFixture(t, groupFixtures, x)
}

// complete fills in the fixture from a group whose workers have stopped: its records, offsets and topic
// IDs. For each start offset, it also stores a hash of the result of replaying the records from there.
func (x *fixture) complete(f *fleet, starts ...int64) {
	x.readNewRecords(f)
	x.release, x.Offsets = f.release, f.offsets()
	x.TopicIDs, x.Digests = map[string][]byte{}, map[int64]string{}
	for _, name := range []string{topic, marshal.MarshalTopic} {
		x.TopicIDs[name] = f.Kfake().TopicInfo(name).TopicID[:]
	}
	restored := x.restore(f.t, x.Records)
	for _, start := range starts {
		require.NoError(f.t, restored.DeleteRecords(marshal.MarshalTopic, shard, start))
		x.Digests[start] = restored.digest(f.release)
	}
}

// readNewRecords appends the coordination records written since the last call.
func (x *fixture) readNewRecords(f *fleet) {
	client, err := kgo.NewClient(kgo.SeedBrokers(f.Addrs()...), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{
		marshal.MarshalTopic: {shard: kgo.NewOffset().At(int64(len(x.Records)))},
	}))
	require.NoError(f.t, err)
	defer client.Close()
	for end := f.logEnd(); int64(len(x.Records)) < end; {
		fetches := client.PollFetches(f.t.Context())
		require.NoError(f.t, fetches.Err())
		for _, r := range fetches.Records() {
			require.EqualValues(f.t, len(x.Records), r.Offset)
			x.Records = append(x.Records, r.Value)
		}
	}
}

// decoded returns the fixture's records, without timestamps.
func (x fixture) decoded() []lease.Record {
	records := make([]lease.Record, len(x.Records))
	for i, value := range x.Records {
		records[i].Offset = int64(i)
		new(wire.Decoder).Decode(value, &records[i])
	}
	return records
}

// directives returns the directives of one kind. No coordination record may have been deleted.
func (f *fleet) directives(kind lease.DirectiveKind) (directives []lease.Directive) {
	var x fixture
	x.readNewRecords(f)
	for _, r := range x.decoded() {
		if r.Kind == lease.KindDirective && r.Directive.Kind == kind {
			directives = append(directives, r.Directive)
		}
	}
	return directives
}
