package run

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestEachKindOfHandlerErrorIsLoggedOnceUpToALimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHost(t, Config[message]{Handler: func(_ context.Context, m *message) error {
			switch {
			case m.Offset < 100:
				return fmt.Errorf("order %d: %w", m.Offset, errDeclined)
			case m.Offset == 100:
				return errors.New("disk full")
			case m.Offset < 200:
				return fmt.Errorf("no customer-%d", m.Offset)
			}
			return context.DeadlineExceeded
		}})
		h.add(201)
		synctest.Sleep(5 * time.Second)
		log := strings.Join(h.logged(), "\n")
		assert.Equal(t, 1, strings.Count(log, "declined"))
		assert.Equal(t, 1, strings.Count(log, "disk full"))
		assert.Equal(t, 1, strings.Count(log, "deadline exceeded"))
		assert.Len(t, h.logged(), maxLoggedCauses+1)
	})
}

func TestWaitingMessagesReleaseTheMemoryOfTheirRecordBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := startHost(t, Config[message]{
			Order:   OrderByPartition,
			Handler: func(context.Context, *message) error { return errDeclined },
		})
		h.add(1000)
		synctest.Sleep(0)
		pinned := h.partition.Buffer.Status().Kept
		synctest.Sleep(2 * reviewEvery)
		copied := h.partition.Buffer.Status().Kept
		assert.Less(t, copied, pinned-1000*messageBytes[message]())
		assert.Greater(t, copied, 1000*taskBytes[message]())

		h.partition.Buffer.Close(errDeclined, nil)
		h.runner.Drop(&h.partition)
		assert.Zero(t, h.partition.Buffer.Status().Kept)
	})
}
