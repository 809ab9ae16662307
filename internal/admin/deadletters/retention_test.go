package deadletters

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

func TestParseRetentionKeepsOnlyTheLimitsThatApply(t *testing.T) {
	for settings, want := range map[[3]string]Retention{
		{"delete", "604800000", "-1"}:                            {168 * time.Hour, -1, false},
		{"delete", "0", "0"}:                                     {0, 0, false},
		{"delete", "-1", "100"}:                                  {-1, 100, false},
		{"delete", "9223372036854775807", "9223372036854775807"}: {-1, -1, false},
		{"compact", "1000", "100"}:                               {-1, -1, true},
		{"compact, delete", "1000", "100"}:                       {time.Second, 100, true},
		{"", "1000", "100"}:                                      {-1, -1, false},
		{"delete", "", "many"}:                                   {-1, -1, false},
	} {
		assert.Equal(t, want, ParseRetention(map[string]string{"cleanup.policy": settings[0], "retention.ms": settings[1], "retention.bytes": settings[2]}), settings)
	}
	assert.Equal(t, time.Second, ParseRetention(map[string]string{"retention.ms": "1000"}).Time)
	assert.Equal(t, time.Second, ParseRetention(map[string]string{"cleanup.policy": "", "remote.storage.enable": "true", "retention.ms": "1000"}).Time)
}

func TestExpiryWarnsOnceHalfOfTheTimeIsOver(t *testing.T) {
	written, r := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC), Retention{Time: 10 * time.Hour, Bytes: -1}
	assert.Equal(t, &Expiry{
		Topic: "dlq", Time: written.Add(r.Time),
		Text:    "The oldest waiting dead letter can expire in 5h0m1s, at 2026-01-01T10:00:00Z, because topic dlq has a retention of 10h0m0s.",
		Command: "kafka-configs.sh --alter --entity-type topics --entity-name dlq --add-config retention.ms=-1",
	}, r.expiry("dlq", written, written.Add(5*time.Hour-time.Second)))
	assert.True(t, r.expiry("dlq", written, written.Add(5*time.Hour)).Warning)
	assert.Contains(t, r.expiry("dlq", written, written.Add(11*time.Hour)).Text, "can expire at any moment")
	assert.Nil(t, r.expiry("dlq", time.Time{}, written), "a record without a timestamp")
	assert.Nil(t, Retention{Time: -1, Bytes: -1}.expiry("dlq", written, written))

	e := Retention{Time: -1, Bytes: 100, Compacted: true}.expiry("dlq", written, written.AddDate(1, 0, 0))
	assert.False(t, e.Warning)
	assert.Regexp(t, "exceeds 100 bytes.* is compacted", e.Text)
	assert.Contains(t, e.Command, "retention.ms=-1,retention.bytes=-1,cleanup.policy=delete")
}

func TestTallyReportsTheMostPressingExpiryOfItsTopics(t *testing.T) {
	now := time.Now()
	var tally Tally
	retentions := map[string]Retention{}
	add := func(topic string, age time.Duration, r Retention) string {
		retentions[topic] = r
		for _, age := range []time.Duration{age / 2, age, 0} {
			tally.Add(&sarama.ConsumerMessage{Topic: topic, Timestamp: now.Add(-age)}, deadletter.Origin{}, false)
		}
		e := tally.Expiry(t.Context(), now, func(_ context.Context, topic string) (Retention, error) {
			if topic == "denied" {
				return Retention{}, errors.New("not authorized")
			}
			return retentions[topic], nil
		})
		if e == nil {
			return ""
		}
		return e.Topic
	}
	require.Empty(t, add("denied", time.Hour, Retention{}))
	require.Empty(t, add("unlimited", 1000*time.Hour, Retention{Time: -1, Bytes: -1}))
	require.Equal(t, "by-size", add("by-size", time.Hour, Retention{Time: -1, Bytes: 100}))
	require.Equal(t, "late", add("late", time.Hour, Retention{Time: 100 * time.Hour, Bytes: -1}))
	require.Equal(t, "soon", add("soon", time.Hour, Retention{Time: 3 * time.Hour, Bytes: -1}))
	require.Equal(t, "half-over", add("half-over", 60*time.Hour, Retention{Time: 100 * time.Hour, Bytes: -1}))
}
