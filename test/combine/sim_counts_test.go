package combine

import (
	"fmt"
	"strings"
	"sync"
)

// repairCounts adds up how often the seeds have cancelled a replay, and kept or lost a stuck message.
type repairCounts struct {
	mu           sync.Mutex
	total, seeds [len(repairEvents)]int
}

var repairEvents = [...]event{
	eventReplayCancelled, eventSetAside, eventExpired, eventExpiredSaved, eventLostInFault, eventLostUnfetched, eventLostUnnoticed,
}

func (c *repairCounts) add(s *simulation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, e := range repairEvents {
		s.locked(func() {
			c.total[i] += s.count(e)
			c.seeds[i] += min(s.count(e), 1)
		})
	}
}

func (c *repairCounts) String() string {
	var counts []string
	for i, e := range repairEvents {
		counts = append(counts, fmt.Sprintf("%s: %d in %d seeds", e, c.total[i], c.seeds[i]))
	}
	return strings.Join(counts, "; ")
}
