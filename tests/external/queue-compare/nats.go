package main

import (
	"context"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// Streams with work-queue retention. Only the last acknowledgement of a batch waits for an answer.
func jetStream(s *site) (result, error) {
	port := freePort()
	if err := s.write("nats.conf", "jetstream { store_dir: data, sync_interval: always }\n"); err != nil {
		return result{}, err
	}
	if err := s.serve(port, "nats-server", "-a", "127.0.0.1", "-p", port, "-c", "nats.conf"); err != nil {
		return result{}, err
	}
	return bothLoads(s.ctx, func(queue string) (client, error) {
		connection, err := nats.Connect("127.0.0.1:"+port, nats.NoReconnect())
		if err != nil {
			return nil, err
		}
		server, err := jetstream.New(connection)
		if err != nil {
			return nil, err
		}
		stream, err := server.CreateStream(s.ctx, jetstream.StreamConfig{Name: queue, Retention: jetstream.WorkQueuePolicy})
		if err != nil {
			return nil, err
		}
		consumer, err := stream.CreateConsumer(s.ctx, jetstream.ConsumerConfig{Durable: "workers"})
		return natsClient{server, consumer, queue}, err
	})
}

type natsClient struct {
	server   jetstream.JetStream
	consumer jetstream.Consumer
	queue    string
}

func (c natsClient) enqueue(ctx context.Context, count int) (err error) {
	pending := make([]jetstream.PubAckFuture, count)
	for i := range pending {
		if pending[i], err = c.server.PublishAsync(c.queue, payload); err != nil {
			return err
		}
	}
	for _, confirmation := range pending {
		select {
		case <-confirmation.Ok():
		case err := <-confirmation.Err():
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (c natsClient) finish(ctx context.Context, count int) error {
	for {
		fetched, err := c.consumer.Fetch(count)
		if err != nil {
			return err
		}
		for message := range fetched.Messages() {
			if count--; count == 0 {
				return message.DoubleAck(ctx)
			}
			if err := message.Ack(); err != nil {
				return err
			}
		}
		if err := fetched.Error(); err != nil {
			return err
		}
	}
}
