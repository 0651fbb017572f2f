package main

import (
	"context"
	"errors"

	amqp "github.com/rabbitmq/amqp091-go"
)

// Quorum queues with publisher confirms. AMQP does not confirm acknowledgements, so consumers never wait for a sync.
func rabbitMQ(s *site) (result, error) {
	port, mapper := freePort(), freePort()
	s.env = []string{
		"HOME=" + s.dir, "ERL_EPMD_ADDRESS=127.0.0.1", "ERL_EPMD_PORT=" + mapper,
		"RABBITMQ_NODENAME=compare@localhost", "RABBITMQ_DIST_PORT=" + freePort(),
		"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=-kernel inet_dist_use_interface {127,0,0,1}",
		"RABBITMQ_CONFIG_FILE=" + s.dir + "/rabbitmq.conf", "RABBITMQ_ENABLED_PLUGINS_FILE=" + s.dir + "/plugins",
		"RABBITMQ_MNESIA_BASE=" + s.dir + "/data", "RABBITMQ_LOG_BASE=" + s.dir,
	}
	if err := s.write("rabbitmq.conf", "listeners.tcp.1 = 127.0.0.1:"+port+"\n"); err != nil {
		return result{}, err
	}
	// Erlang would otherwise start a port mapper that outlives the measurement.
	if err := s.serve(mapper, "epmd"); err != nil {
		return result{}, err
	}
	if err := s.serve(port, "rabbitmq-server"); err != nil {
		return result{}, err
	}
	return bothLoads(s.ctx, func(queue string) (client, error) {
		connection, err := amqp.Dial("amqp://127.0.0.1:" + port)
		if err != nil {
			return nil, err
		}
		channel, err := connection.Channel()
		if err != nil {
			return nil, err
		}
		_, err = channel.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
		err = errors.Join(err, channel.Confirm(false), channel.Qos(3*batch, 0, false))
		return &rabbitClient{channel: channel, queue: queue}, err
	})
}

type rabbitClient struct {
	channel    *amqp.Channel
	queue      string
	deliveries <-chan amqp.Delivery
}

func (c *rabbitClient) enqueue(_ context.Context, count int) (err error) {
	message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: payload}
	pending := make([]*amqp.DeferredConfirmation, count)
	for i := range pending {
		if pending[i], err = c.channel.PublishWithDeferredConfirm("", c.queue, false, false, message); err != nil {
			return err
		}
	}
	for _, confirmation := range pending {
		if !confirmation.Wait() {
			return errors.New("a message was not confirmed")
		}
	}
	return nil
}

func (c *rabbitClient) finish(_ context.Context, count int) (err error) {
	if c.deliveries == nil {
		if c.deliveries, err = c.channel.Consume(c.queue, "", false, false, false, false, nil); err != nil {
			return err
		}
	}
	for delivery := range c.deliveries {
		if count--; count == 0 {
			return delivery.Ack(true)
		}
	}
	return amqp.ErrClosed
}
