package marshal

import (
	"context"
	"fmt"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal/internal/run/transaction"
)

// This file connects ConsumerOptions.ExactlyOnce to package transaction, which commits the transactions.

// useTransactions checks the brokers, and adds a new consumer to its Marshaler's transactions.
func (c *Consumer) useTransactions(ctx context.Context) error {
	m, client := c.m, c.m.cluster.client
	warning, err := client.CheckTransactions(ctx)
	if warning != nil {
		c.reporter().Log(logrus.WarnLevel, "ConsumerOptions.ExactlyOnce: "+warning.Error())
	}
	m.group.mu.Lock()
	defer m.group.mu.Unlock()
	switch {
	case m.Terminated(): // checked under the lock, so that Close misses no goroutine
		return ErrTerminated
	case err != nil:
		return fmt.Errorf("marshal: ConsumerOptions.ExactlyOnce: %w", err)
	case m.transactions == nil:
		m.transactions = transaction.New(transaction.Config{
			Group: m.groupID, Member: (*memberGroup)(m), Client: client,
			NewProducer: func(id string) transaction.Producer { return client.NewTransactor(id) },
		})
		m.background(m.transactions.Run)
	}
	c.transactions = m.transactions.NewSource(c.reporter(), c.topicSet.Subscribes)
	c.dispatcher.replaced, c.dispatcher.reserved = true, true
	return nil
}

// Await implements transaction.Member.
func (g *memberGroup) Await(ctx context.Context, done func(transaction.View) (bool, error)) error {
	m := (*Marshaler)(g)
	return m.flushUntil(ctx, func() (bool, error) {
		if m.member == nil || !m.group.Live() {
			return false, errJoining
		}
		return done(transaction.View{Log: m.group.Log(), Instance: m.instance, Seq: m.member.Seq()})
	})
}
