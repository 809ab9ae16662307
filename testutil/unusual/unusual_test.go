package unusual

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/protocol/rule"
	"github.com/kafka-marshal/marshal/internal/testenv/rounds"
)

var (
	seeds  = flag.Uint64("seeds", 0, "how many seeds to run (default 2, or 8 with LONG_TESTS=1)")
	first  = flag.Uint64("first", 0, "the first seed")
	logs   = flag.String("logs", "", "an existing directory in which to keep the workers' logs")
	broken = flag.String("break", "", "a rule to break; needs -tags marshalbreak")
)

// summary adds up the results of all seeds.
type summary struct {
	mu                                            sync.Mutex
	seeds, failed, unusual, overlaps, regressions int
	delivered, lost                               int64
}

var total summary

func (s *summary) add(r result, failed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seeds++
	if failed {
		s.failed++
	}
	s.unusual += r.unusual
	s.delivered += r.Delivered
	s.lost += r.Lost
	s.overlaps += r.Overlaps
	s.regressions += r.Regressions
}

func TestMain(m *testing.M) {
	m.Run()
	if total.seeds > 0 {
		fmt.Printf("unusual: seeds=%d failed=%d unusual_responses=%d delivered=%d lost=%d overlaps=%d regressions=%d\n",
			total.seeds, total.failed, total.unusual, total.delivered, total.lost, total.overlaps, total.regressions)
	}
}

func TestSeeds(t *testing.T) {
	if *broken != "" {
		r, ok := rule.Parse(*broken)
		require.True(t, ok && rule.Breakable, "-break needs the name of a rule and -tags marshalbreak")
		rule.Break(r)
		t.Cleanup(func() { rule.Break(rule.None) })
	}
	end := *first + cmp.Or(*seeds, rounds.Count(8, 2))
	for seed := *first; seed < end; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			var r result
			defer func() { total.add(r, t.Failed()) }()
			r = runSeed(t, seed, logDir(t, seed))
			if err := errors.Join(r.errs...); err != nil {
				t.Error(err)
			}
			require.Positive(t, r.unusual)
		})
	}
}

func logDir(t *testing.T, seed uint64) string {
	if *logs == "" {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp(*logs, fmt.Sprintf("seed-%d-", seed))
	require.NoError(t, err)
	return dir
}
