package main

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kafka-marshal/marshal"
)

// errFenced is not a permanent error: the messages are valid, and the new owner will count them.
var errFenced = errors.New("the partition has a newer owner")

// claimID includes the token, because a handler can outlive its claim. It must not see the counter
// of this worker's next claim of the same partition.
type claimID struct {
	topic     string
	partition int32
	token     int64
}

// counter is the state of one partition. total is the sum of the messages at the counted offsets.
type counter struct {
	claimID
	version int64 // orders the copies of a counter; see save
	counted offsets
	total   int64
}

// store holds the counters of this worker's claims, as they were last loaded or saved.
type store struct {
	db       *pgxpool.Pool
	mu       sync.Mutex
	counters map[claimID]counter
	version  int64 // the highest one that was loaded or given to a copy
}

func newStore(db *pgxpool.Pool) *store {
	return &store{db: db, counters: map[claimID]counter{}}
}

func (s *store) assigned(ctx context.Context, c *marshal.Claim) error {
	return s.load(ctx, claimID{c.Topic, c.Partition, c.Token()})
}

// revoked has nothing to save, because every batch has saved its own result.
func (s *store) revoked(_ context.Context, c *marshal.Claim) error {
	s.lost(c)
	return nil
}

func (s *store) lost(c *marshal.Claim) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.counters, claimID{c.Topic, c.Partition, c.Token()})
}

func (s *store) nextVersion() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.version++
	return s.version
}

// load reads a counter and raises its token and version in one statement, so that no earlier claim
// can save after the read.
func (s *store) load(ctx context.Context, id claimID) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	c := counter{claimID: id}
	err := s.db.QueryRow(ctx, `
		INSERT INTO counters (topic, partition, token, version) VALUES ($1, $2, $3, $4)
		ON CONFLICT (topic, partition) DO UPDATE SET token = $3, version = greatest(counters.version, $4)
		WHERE counters.token <= $3
		RETURNING version, counted, total`,
		id.topic, id.partition, id.token, s.nextVersion()).Scan(&c.version, &c.counted, &c.total)
	if errors.Is(err, pgx.ErrNoRows) {
		return errFenced
	} else if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counters[id] = c
	s.version = max(s.version, c.version)
	return nil
}

// get returns a copy of the counter of a message's claim, with a new version. If the claim has ended,
// the copy has no topic, so it matches no row and cannot be saved.
func (s *store) get(m *marshal.Message) counter {
	version := s.nextVersion()
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.counters[claimID{m.Topic, m.Partition, m.Token()}]
	c.version, c.counted = version, slices.Clone(c.counted)
	return c
}

// save writes a counter unless a newer owner has loaded it. It is a single statement, so a frozen
// worker holds no lock.
//
// A save that timed out can still take effect, before or after later ones. The row therefore keeps the
// highest version. That loses nothing, because the messages of a failed save are delivered again.
func (s *store) save(ctx context.Context, c counter) error {
	saved, err := s.db.Exec(ctx, `
		UPDATE counters SET version = $4, counted = $5, total = $6
		WHERE topic = $1 AND partition = $2 AND token = $3 AND version < $4`,
		c.topic, c.partition, c.token, c.version, c.counted, c.total)
	if err != nil {
		return err
	}
	if saved.RowsAffected() == 0 {
		return errFenced
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	last, owned := s.counters[c.claimID]
	if owned && last.version < c.version {
		s.counters[c.claimID] = c
	}
	return nil
}
