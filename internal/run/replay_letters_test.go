package run

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRestoredKeepsTheLeadingMessagesThatFit(t *testing.T) {
	for range 100 {
		const n, overhead = 50, 10
		room := 1 << rand.N(20)
		r := restored{messages: map[int64]*record{}, room: room, overhead: overhead}
		var messages []*record
		fit, bytes := 1, 0
		for i := range n {
			r.offsets, messages = append(r.offsets, int64(i)), append(messages, &record{Offset: int64(i), Value: make([]byte, 1<<rand.N(14))})
			if bytes += size(messages[i]) + overhead; bytes <= room {
				fit = i + 1
			}
		}
		for _, i := range append(rand.Perm(n), rand.Perm(n)...) { // a message can have several dead letters
			r.add(messages[i])
			held := 0
			for _, m := range r.messages {
				held += size(m) + overhead
			}
			require.True(t, held <= room || len(r.messages) == 1, "%d bytes in a room of %d", held, room)
		}
		require.Len(t, r.offsets, fit)
		require.Len(t, r.messages, fit)
	}
}
