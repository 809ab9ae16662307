package deadletters

import (
	"context"
	"errors"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/run/deadletter"
)

// TallyLimit is how long Count reads.
const TallyLimit = 2 * time.Second

// Tally is a count of waiting dead letters.
type Tally struct {
	Count     int
	Replaying int
	Partial   bool // the count was stopped at TallyLimit
	Oldest    time.Time
	Source    deadletter.Origin // of the oldest

	oldestByTopic map[string]time.Time
}

// Add counts a record of a dead-letter topic.
func (t *Tally) Add(record *sarama.ConsumerMessage, source deadletter.Origin, replaying bool) {
	written := record.Timestamp
	if t.oldestByTopic == nil {
		t.oldestByTopic = map[string]time.Time{}
	}
	if oldest := t.oldestByTopic[record.Topic]; oldest.IsZero() || !written.IsZero() && written.Before(oldest) {
		t.oldestByTopic[record.Topic] = written
	}
	if t.Count == 0 || written.Before(t.Oldest) {
		t.Oldest, t.Source = written, source
		t.Source.Topic = source.Topic[:min(len(source.Topic), deadletter.MaxError)]
	}
	t.Count++
	if replaying {
		t.Replaying++
	}
}

// Count has read add dead letters to a Tally, for at most TallyLimit. Running out of time is no error.
func Count(ctx context.Context, read func(context.Context, *Tally) error) (t Tally, err error) {
	ctx, cancel := context.WithTimeout(ctx, TallyLimit)
	defer cancel()
	if err = read(ctx, &t); err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		t.Partial, err = true, nil
	}
	return t, err
}
