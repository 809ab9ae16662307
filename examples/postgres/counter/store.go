package main

import (
	"context"
	"errors"
	"log"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kafka-marshal/marshal"
)

// errFenced is not a permanent error: the messages are valid, and the new owner will count them.
var errFenced = errors.New("the partition has a newer owner")

// claimID includes the token, because a handler can outlive its claim. It must not change the total
// of this worker's next claim of the same partition.
type claimID struct {
	topic     string
	partition int32
	token     int64
}

// clicks holds messages of one partition, with a slice for each column of the table counted.
type clicks struct {
	offsets, timestamps, amounts []int64
}

func (c *clicks) add(m *marshal.Message, amount int64) {
	c.offsets = append(c.offsets, m.Offset)
	c.timestamps = append(c.timestamps, m.Timestamp.UnixMilli())
	c.amounts = append(c.amounts, amount)
}

// store holds the totals of this worker's claims, as they were last loaded or saved.
type store struct {
	db     *pgxpool.Pool
	group  string
	mu     sync.Mutex
	totals map[claimID]int64
}

func newStore(db *pgxpool.Pool, group string) *store {
	return &store{db: db, group: group, totals: map[claimID]int64{}}
}

// total returns the total of a claim from memory.
func (s *store) total(id claimID) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.totals[id]
}

// assigned raises the partition's token before it reads the total, so that no earlier owner can save
// after the read.
func (s *store) assigned(ctx context.Context, c *marshal.Claim) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	raised, err := s.db.Exec(ctx, `
		INSERT INTO owners (group_id, topic, partition, token) VALUES ($1, $2, $3, $4)
		ON CONFLICT (group_id, topic, partition) DO UPDATE SET token = $4 WHERE owners.token <= $4`,
		s.group, c.Topic, c.Partition, c.Token())
	if err != nil {
		return err
	}
	if raised.RowsAffected() == 0 {
		return errFenced
	}
	var total int64
	err = s.db.QueryRow(ctx, `
		INSERT INTO counters (topic, partition) VALUES ($1, $2)
		ON CONFLICT (topic, partition) DO UPDATE SET total = counters.total -- so that the row is returned
		RETURNING total`,
		c.Topic, c.Partition).Scan(&total)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.totals[claimID{c.Topic, c.Partition, c.Token()}] = total
	return nil
}

// revoked has nothing to save, because every batch has saved its own result.
func (s *store) revoked(_ context.Context, c *marshal.Claim) error {
	log.Printf("handing %s/%d over with a total of %d", c.Topic, c.Partition, s.total(claimID{c.Topic, c.Partition, c.Token()}))
	s.lost(c)
	return nil
}

func (s *store) lost(c *marshal.Claim) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.totals, claimID{c.Topic, c.Partition, c.Token()})
}

// save counts the clicks that are not counted yet, unless the partition has a newer owner. It is a
// single statement, so a frozen worker holds no lock.
//
// A save that timed out can still take effect, and the total in memory is then too low. So the database
// does the addition, and returns the new total.
func (s *store) save(ctx context.Context, id claimID, c clicks) error {
	var total int64
	err := s.db.QueryRow(ctx, `
		WITH owner AS (
			SELECT FROM owners WHERE group_id = $1 AND topic = $2 AND partition = $3 AND token = $4 FOR UPDATE
		), added AS (
			INSERT INTO counted (topic, partition, "offset", timestamp_ms, amount)
			SELECT $2, $3, click.* FROM owner, unnest($5::bigint[], $6::bigint[], $7::bigint[]) AS click
			ON CONFLICT DO NOTHING
			RETURNING amount
		)
		UPDATE counters SET total = total + (SELECT coalesce(sum(amount), 0) FROM added)
		FROM owner WHERE topic = $2 AND partition = $3
		RETURNING total`,
		s.group, id.topic, id.partition, id.token, c.offsets, c.timestamps, c.amounts).Scan(&total)
	if errors.Is(err, pgx.ErrNoRows) {
		return errFenced
	} else if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, owned := s.totals[id]; owned {
		s.totals[id] = total
	}
	return nil
}
