package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/sirupsen/logrus"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/clock"
	"github.com/kafka-marshal/marshal/testutil"
)

const (
	sampleGroup   = "billing"
	samplePoison  = "not a payment"
	sampleWorkers = 4
	sampleLease   = 4 * time.Second
	// A poison message blocks its partition for this long, and the next one follows a minute later.
	samplePoisonLife = 3 * time.Minute
)

var (
	sampleTopics   = []string{devTopic, "payments"}
	errSampleFleet = errors.New("the sample fleet failed")
)

// A sampleFleet runs real workers on an embedded broker, and disturbs them so that the status page
// has something to show.
type sampleFleet struct {
	broker *testutil.Cluster
	log    *logrus.Logger
	failed func(error)
	stop   context.CancelFunc
	wg     sync.WaitGroup
}

// startSampleFleet returns once the group exists. It reports later errors to failed.
func startSampleFleet(ctx context.Context, log *logrus.Logger, failed func(error)) (*sampleFleet, error) {
	broker, err := startBoundedBroker(builtinTopics(), testutil.WithTopic("payments", devPartitions))
	if err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(ctx)
	f := &sampleFleet{broker: broker, log: log, failed: failed, stop: stop}
	for n := 1; n < sampleWorkers; n++ {
		if err := f.startWorker(ctx, n); err != nil {
			f.close()
			return nil, err
		}
	}
	f.repeat(ctx, f.produce)
	f.repeat(ctx, f.poison)
	f.repeat(ctx, f.disturb)
	return f, nil
}

func (f *sampleFleet) close() {
	f.stop()
	f.wg.Wait()
	f.broker.Close()
}

// repeat calls step in the background until ctx ends or step fails.
func (f *sampleFleet) repeat(ctx context.Context, step func(context.Context) error) {
	f.wg.Go(func() {
		var err error
		for err == nil && ctx.Err() == nil {
			err = step(ctx)
		}
		f.report(ctx, err)
	})
}

// report passes on an error, unless ending ctx caused it.
func (f *sampleFleet) report(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		f.failed(fmt.Errorf("%w: %w", errSampleFleet, err))
	}
}

func sampleClient(n int) string { return "worker-" + strconv.Itoa(n) }

// startWorker starts a worker that runs until ctx ends.
func (f *sampleFleet) startWorker(ctx context.Context, n int) error {
	m, err := marshal.NewMarshaler(sampleClient(n), sampleGroup, f.broker.Addrs(), marshal.WithLogger(f.log),
		marshal.WithSaramaConfig(f.broker.Config(sampleClient(n))), marshal.WithLease(sampleLease, sampleLease/8))
	if err != nil {
		return err
	}
	c, err := m.NewConsumer(sampleTopics, marshal.ConsumerOptions{BalanceByLoad: true})
	if err != nil {
		m.Terminate()
		return err
	}
	f.wg.Go(func() {
		defer m.Terminate()
		f.report(ctx, c.Run(ctx, handleSample, marshal.RunOptions{Order: marshal.OrderByPartition, RetryBackoffMax: 5 * time.Second}))
	})
	return nil
}

func handleSample(ctx context.Context, m *marshal.Message) error {
	if string(m.Value) == samplePoison && time.Since(m.Timestamp) < samplePoisonLife {
		return errors.New("cannot parse the payment")
	}
	clock.Sleep(ctx, 5*time.Millisecond)
	return ctx.Err()
}

// produce writes a round of messages. Low partitions get more, and the total rises and falls.
func (f *sampleFleet) produce(ctx context.Context) error {
	wave := 1 + 0.3*math.Sin(float64(time.Now().UnixMilli())/8000)
	for _, topic := range sampleTopics {
		for p := range int32(devPartitions) {
			if _, err := f.broker.Fill(topic, p, int(12*wave/float64(p+1)+rand.Float64()), 64); err != nil {
				return err
			}
		}
	}
	clock.Sleep(ctx, 500*time.Millisecond)
	return nil
}

func (f *sampleFleet) poison(ctx context.Context) error {
	clock.Sleep(ctx, time.Second)
	if _, err := f.broker.Produce("payments", 4, testutil.Text(samplePoison)); err != nil {
		return err
	}
	clock.Sleep(ctx, samplePoisonLife+time.Minute)
	return nil
}

// disturb adds a worker, cuts another off until it is evicted, calls operate, and stops the added
// worker.
func (f *sampleFleet) disturb(ctx context.Context) error {
	clock.Sleep(ctx, 3*time.Second)
	extra, leave := context.WithCancel(ctx)
	defer leave()
	if err := f.startWorker(extra, sampleWorkers); err != nil {
		return err
	}
	clock.Sleep(ctx, 2*time.Second)
	cut := f.broker.Faults().Add(testutil.Fault{Client: sampleClient(2) + "*", Do: testutil.Freeze})
	clock.Sleep(ctx, 4*sampleLease)
	cut.Remove()
	clock.Sleep(ctx, 10*time.Second)
	err := f.operate(ctx)
	leave()
	clock.Sleep(ctx, 15*time.Second)
	return err
}

// operate pauses a partition for a while, and then drains a worker for a while.
func (f *sampleFleet) operate(ctx context.Context) error {
	cluster, err := marshal.DialContext(ctx, "operator", f.broker.Addrs(), marshal.WithLogger(f.log))
	if err != nil {
		return err
	}
	defer cluster.Terminate()
	// The page shows what a failed command has left undone, so the demo continues.
	hold := func(_ marshal.ControlResult, err error) {
		if err != nil && ctx.Err() == nil {
			f.log.Warn(err)
		}
		clock.Sleep(ctx, 25*time.Second)
	}
	admin := cluster.Admin()
	migration := marshal.ControlOptions{By: "demo", Reason: "schema migration"}
	hold(admin.Pause(ctx, sampleGroup, devTopic, 3, migration))
	hold(admin.Resume(ctx, sampleGroup, devTopic, 3, migration))
	upgrade := marshal.ControlOptions{By: "demo", Reason: "kernel upgrade"}
	hold(admin.Drain(ctx, sampleGroup, sampleClient(3), upgrade))
	hold(admin.Undrain(ctx, sampleGroup, sampleClient(3), upgrade))
	return nil
}
