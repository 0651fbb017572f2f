// Command franz is franz-go in the matrix of clients: ../../programs.py says what its commands do.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"duramen.test/kafka-clients/program"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func reach(nodes string) []kgo.Opt {
	seeds := kgo.SeedBrokers(strings.Split(nodes, ",")...)
	user := program.UserOfEnvironment()
	if user == nil {
		return []kgo.Opt{seeds}
	}
	auth := scram.Auth{User: user.Name, Pass: user.Password}
	mechanism := auth.AsSha512Mechanism()
	if user.Mechanism == "SCRAM-SHA-256" {
		mechanism = auth.AsSha256Mechanism()
	}
	// A producer tries again without end, and only its log says why.
	logger := kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil))
	return []kgo.Opt{seeds, kgo.DialTLSConfig(user.TLS), kgo.SASL(mechanism), logger}
}

func create(nodes []kgo.Opt, topic, replicas string) error {
	count, err := strconv.ParseInt(replicas, 10, 16)
	if err != nil {
		return err
	}
	client, err := kgo.NewClient(nodes...)
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = kadm.NewClient(client).CreateTopic(context.Background(), 3, int16(count), nil, topic)
	return err
}

func produce(nodes []kgo.Opt, topic string) error {
	client, err := kgo.NewClient(append(nodes, kgo.DefaultProduceTopic(topic))...)
	if err != nil {
		return err
	}
	defer client.Close()
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		client.Produce(context.Background(), kgo.StringRecord(lines.Text()), func(_ *kgo.Record, err error) {
			if err != nil {
				log.Fatal(err)
			}
		})
	}
	return client.Flush(context.Background())
}

func consume(nodes []kgo.Opt, topic, group string, rejoins bool) error {
	client, err := kgo.NewClient(append(nodes, kgo.ConsumeTopics(topic), kgo.ConsumerGroup(group))...)
	if err != nil {
		return err
	}
	defer client.Close()
	until, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	for {
		fetches := client.PollFetches(until)
		if until.Err() != nil {
			return client.CommitUncommittedOffsets(context.Background())
		}
		// The client reports a lost group session, and then rejoins by itself.
		var lostSession *kgo.ErrGroupSession
		if err := fetches.Err(); rejoins && errors.As(err, &lostSession) {
			log.Print(err)
		} else if err != nil {
			return err
		}
		fetches.EachRecord(func(record *kgo.Record) { fmt.Println(string(record.Value)) })
	}
}

func read(nodes []kgo.Opt, topic, isolation string, starts []string) error {
	offsets := map[int32]kgo.Offset{}
	for partition, start := range starts {
		offsets[int32(partition)] = kgo.NewOffset().At(program.Number(start))
	}
	level := kgo.ReadUncommitted()
	if isolation == "read_committed" {
		level = kgo.ReadCommitted()
	}
	partitions := kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: offsets})
	noReset := kgo.ConsumeResetOffset(kgo.NoResetOffset())
	client, err := kgo.NewClient(append(nodes, partitions, noReset, kgo.FetchIsolationLevel(level))...)
	for err == nil {
		fetches := client.PollFetches(context.Background())
		fetches.EachRecord(func(one *kgo.Record) { program.Print(one.Partition, one.Offset, one.Key, one.Value) })
		err = fetches.Err()
	}
	return err
}

func transact(nodes []kgo.Opt, topic string, group []string) (err error) {
	ctx := context.Background()
	options := append(nodes, kgo.TransactionalID(topic), kgo.TransactionTimeout(5*time.Minute),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	var client *kgo.Client
	// It sets positions only as a member of the group, to what it has read.
	var session *kgo.GroupTransactSession
	if len(group) == 0 {
		client, err = kgo.NewClient(options...)
	} else if session, err = kgo.NewGroupTransactSession(
		append(options, kgo.ConsumerGroup(group[0]), kgo.ConsumeTopics(group[0]))...); err == nil {
		client = session.Client()
	}
	if err != nil {
		return err
	}
	return program.Obey(func(step string, words []string) (err error) {
		try := kgo.TransactionEndTry(step == "commit")
		switch {
		case step == "init":
			_, _, err = client.ProducerID(ctx)
		case step == "send":
			value := []byte(words[1])
			record := kgo.Record{Topic: topic, Partition: int32(program.Number(words[0])), Key: value, Value: value}
			err = client.ProduceSync(ctx, &record).FirstErr()
		case step == "position":
			for next := int64(0); next < program.Number(words[0]); {
				session.PollRecords(ctx, 1).EachRecord(func(one *kgo.Record) { next = one.Offset + 1 })
			}
		case step == "begin" && session == nil:
			err = client.BeginTransaction()
		case step == "begin":
			err = session.Begin()
		case session == nil:
			err = client.EndTransaction(ctx, try)
		default:
			var isCommitted bool
			if isCommitted, err = session.End(ctx, try); err == nil && isCommitted != bool(try) {
				err = fmt.Errorf("the session has aborted instead")
			}
		}
		return err
	})
}

func main() {
	command, topic := os.Args[1], os.Args[3]
	nodes := reach(os.Args[2])
	var err error
	switch command {
	case "create":
		err = create(nodes, topic, os.Args[4])
	case "produce":
		err = produce(nodes, topic)
	case "consume":
		err = consume(nodes, topic, os.Args[4], slices.Contains(os.Args[5:], "rejoin"))
	case "read":
		err = read(nodes, topic, os.Args[4], os.Args[5:])
	case "transact":
		err = transact(nodes, topic, os.Args[4:])
	}
	if err != nil {
		log.Fatal(err)
	}
}
