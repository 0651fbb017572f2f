package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

// The loads of benches/node/queue.rs.
const (
	queues       = 50
	batch        = 100
	batchesAhead = 10
	messages     = 500_000
	connections  = 64
	singleFor    = 5 * time.Second
	// A slow system gets fewer messages: producers stop after this time.
	batchedForMax = 15 * time.Second
)

var payload = bytes.Repeat([]byte("x"), 100)

// A client has one connection, and uses one queue.
type client interface {
	// enqueue returns when the server has confirmed so many new messages.
	enqueue(ctx context.Context, count int) error
	// finish receives so many messages, and acknowledges them.
	finish(ctx context.Context, count int) error
}

// A connect function creates the queue if there is none. The connection ends with the site.
type connect func(queue string) (client, error)

func bothLoads(ctx context.Context, connect connect) (measured result, err error) {
	if measured.Batched, err = inBatches(ctx, connect); err == nil {
		measured.Single, err = oneByOne(ctx, connect)
	}
	return measured, err
}

func inBatches(ctx context.Context, connect connect) (float64, error) {
	var tasks []task
	for number := range queues {
		producer, err := connect(fmt.Sprint("q", number))
		if err != nil {
			return 0, err
		}
		consumer, err := connect(fmt.Sprint("q", number))
		if err != nil {
			return 0, err
		}
		// The producer and the consumer each hold one more batch.
		sent := make(chan struct{}, batchesAhead-2)
		tasks = append(tasks, func(ctx context.Context, began time.Time) (_ int, err error) {
			defer close(sent)
			for left := messages / queues; left > 0 && err == nil && time.Since(began) < batchedForMax; left -= batch {
				err = producer.enqueue(ctx, batch)
				select {
				case sent <- struct{}{}:
				case <-ctx.Done():
					err = ctx.Err()
				}
			}
			return 0, err
		}, func(ctx context.Context, _ time.Time) (done int, _ error) {
			for range sent {
				if err := consumer.finish(ctx, batch); err != nil {
					return 0, err
				}
				done += batch
			}
			return done, nil
		})
	}
	return rate(ctx, tasks)
}

func oneByOne(ctx context.Context, connect connect) (float64, error) {
	var tasks []task
	for number := range connections {
		client, err := connect(fmt.Sprint("single", number))
		if err != nil {
			return 0, err
		}
		tasks = append(tasks, func(ctx context.Context, began time.Time) (done int, err error) {
			for ; err == nil && time.Since(began) < singleFor; done++ {
				if err = client.enqueue(ctx, 1); err == nil {
					err = client.finish(ctx, 1)
				}
			}
			return done, err
		})
	}
	return rate(ctx, tasks)
}

// A task returns how many messages it has finished.
type task func(ctx context.Context, began time.Time) (int, error)

// rate runs the tasks side by side. It logs how busy the clients were, which shows whether they were the limit.
func rate(ctx context.Context, tasks []task) (float64, error) {
	group, ctx := errgroup.WithContext(ctx)
	var total atomic.Int64
	began, used := time.Now(), processorSeconds()
	for _, task := range tasks {
		group.Go(func() error {
			done, err := task(ctx, began)
			total.Add(int64(done))
			return err
		})
	}
	err := group.Wait()
	seconds := time.Since(began).Seconds()
	log.Printf("  %d messages; the clients used %.2f processors", total.Load(), (processorSeconds()-used)/seconds)
	return float64(total.Load()) / seconds, err
}

func processorSeconds() float64 {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // It only fails for other arguments.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}
