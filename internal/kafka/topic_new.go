package kafka

import (
	"context"
	"errors"
	"time"
)

// TopicGrace is how long an unknown topic is asked for again, in case it has just been created
// through another broker.
const TopicGrace = time.Second

// AllowForNewTopic calls lookUp, and repeats that for TopicGrace while it returns ErrUnknownTopic.
// It returns the last error of lookUp, unless that only says that ctx has ended.
func AllowForNewTopic(ctx context.Context, lookUp func() error) error {
	backoff := Backoff{Min: TopicGrace / 10, Max: TopicGrace / 3}
	began, err := time.Now(), lookUp()
	for errors.Is(err, ErrUnknownTopic) && time.Since(began) < TopicGrace && backoff.Wait(ctx) == nil {
		if next := lookUp(); ctx.Err() == nil || !outOfTime(next) {
			err = next
		}
	}
	return err
}
