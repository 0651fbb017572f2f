package main

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"
)

const group = "workers"

// Streams with a consumer group. Acknowledged entries are not deleted, which spares Redis some work.
func redisStreams(s *site) (result, error) {
	port := freePort()
	err := s.serve(port, "redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "",
		"--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0")
	if err != nil {
		return result{}, err
	}
	return bothLoads(s.ctx, func(queue string) (client, error) {
		server := redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + port, PoolSize: 1, Protocol: 2, ReadTimeout: time.Minute})
		context.AfterFunc(s.ctx, func() { server.Close() })
		err := server.XGroupCreateMkStream(s.ctx, queue, group, "0").Err()
		if err != nil && !redis.HasErrorPrefix(err, "BUSYGROUP") {
			return nil, err
		}
		return redisClient{server, queue}, nil
	})
}

type redisClient struct {
	server *redis.Client
	queue  string
}

func (c redisClient) enqueue(ctx context.Context, count int) error {
	pipeline := c.server.Pipeline()
	entry := &redis.XAddArgs{Stream: c.queue, Values: []any{"p", payload}}
	for range count {
		pipeline.XAdd(ctx, entry)
	}
	_, err := pipeline.Exec(ctx)
	return err
}

func (c redisClient) finish(ctx context.Context, count int) error {
	ids := make([]string, 0, count)
	for len(ids) < count {
		streams, err := c.server.XReadGroup(ctx, &redis.XReadGroupArgs{
			Group: group, Consumer: "w", Streams: []string{c.queue, ">"}, Count: int64(count - len(ids)),
		}).Result()
		if err != nil {
			return err
		}
		for _, message := range streams[0].Messages {
			ids = append(ids, message.ID)
		}
	}
	return c.server.XAck(ctx, c.queue, group, ids...).Err()
}
