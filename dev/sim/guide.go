package sim

import (
	"math"
	"math/rand/v2"
)

// Guide chooses which simulation runs to try next, as a coverage-guided fuzzer does. Each run is
// described by a Schedule: a seed, plus overrides of parameters. Every second schedule is a new seed,
// and the others are mutations of schedules that reached new coverage. The choices depend only on the
// first seed and on the results passed to Learn, in order. They are therefore repeatable with any
// number of goroutines, provided that each batch is chosen before any of its schedules runs.
type Guide struct {
	rng    *rand.Rand
	plain  bool
	next   uint64
	corpus []parent
	Seen   Coverage
}

// parent is a Schedule (a seed with parameter overrides) whose run reached new coverage, so variations
// of it are worth trying.
type parent struct {
	schedule Schedule
	worth    float64 // its new coverage relative to its length, because long runs cost more
}

// NewGuide returns a Guide whose seeds start at first. With plain, it returns only new seeds and no mutations.
func NewGuide(first uint64, plain bool) *Guide {
	return &Guide{rng: rand.New(rand.NewPCG(first, 0x6775696465)), plain: plain, next: first}
}

// Next chooses the next batch of n simulation runs.
func (g *Guide) Next(n int) []Schedule {
	list := make([]Schedule, n)
	for i := range list {
		if g.plain || len(g.corpus) == 0 || i%2 == 0 {
			list[i] = Schedule{Seed: g.next}
			g.next++
			continue
		}
		list[i] = g.choose().Mutate(g.rng, g.choose())
	}
	return list
}

// NextSeed returns the first seed that has not been chosen yet.
func (g *Guide) NextSeed() uint64 { return g.next }

// choose picks four random schedules from the corpus, and returns the one that found the most new
// coverage for its length.
func (g *Guide) choose() Schedule {
	best := &g.corpus[g.rng.IntN(len(g.corpus))]
	for range 3 {
		if f := &g.corpus[g.rng.IntN(len(g.corpus))]; f.worth > best.worth {
			best = f
		}
	}
	return best.schedule
}

// Learn records the coverage of a run, and adds its schedule to the corpus if any of that was new.
func (g *Guide) Learn(res *Result) {
	newPoints := 0
	for _, t := range res.Covered {
		if g.Seen.Add(t) {
			newPoints++
		}
	}
	if newPoints > 0 && len(res.Schedule.Set) < maxSettings {
		g.corpus = append(g.corpus, parent{res.Schedule, float64(newPoints) / math.Sqrt(float64(res.Steps+500))})
	}
}

// maxSettings is the most parameters that a generated Schedule may override. It keeps the command that
// repeats a failed run short.
const maxSettings = 10
