// Command sarama is Sarama in the matrix of clients: ../../programs.py says what its commands do.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"duramen.test/kafka-clients/program"
	"github.com/IBM/sarama"
	"github.com/xdg-go/scram"
)

// Sarama leaves SCRAM to another library.
type conversation struct {
	*scram.ClientConversation
	hash scram.HashGeneratorFcn
}

func (c *conversation) Begin(name, password, actsAs string) error {
	client, err := c.hash.NewClient(name, password, actsAs)
	if err == nil {
		c.ClientConversation = client.NewConversation()
	}
	return err
}

func newConfig() *sarama.Config {
	config := sarama.NewConfig()
	if user := program.UserOfEnvironment(); user != nil {
		hash := scram.SHA512
		if user.Mechanism == sarama.SASLTypeSCRAMSHA256 {
			hash = scram.SHA256
		}
		config.Net.TLS.Enable, config.Net.TLS.Config = true, user.TLS
		config.Net.SASL.Enable, config.Net.SASL.Mechanism = true, sarama.SASLMechanism(user.Mechanism)
		config.Net.SASL.User, config.Net.SASL.Password = user.Name, user.Password
		config.Net.SASL.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &conversation{hash: hash} }
	}
	return config
}

func create(nodes []string, topic, replicas string) error {
	count, err := strconv.ParseInt(replicas, 10, 16)
	if err != nil {
		return err
	}
	admin, err := sarama.NewClusterAdmin(nodes, newConfig())
	if err != nil {
		return err
	}
	detail := sarama.TopicDetail{NumPartitions: 3, ReplicationFactor: int16(count)}
	return errors.Join(admin.CreateTopic(topic, &detail, false), admin.Close())
}

func producerConfig(isIdempotent bool) *sarama.Config {
	config := newConfig()
	// By default it gives up after 0.3 s: no cluster has a new leader by then.
	config.Producer.Retry.Max, config.Producer.Retry.Backoff = 100, 200*time.Millisecond
	if isIdempotent {
		config.Producer.Idempotent = true
		config.Producer.RequiredAcks = sarama.WaitForAll
		config.Net.MaxOpenRequests = 1
	}
	return config
}

func produce(nodes []string, topic string, isIdempotent bool) error {
	producer, err := sarama.NewAsyncProducer(nodes, producerConfig(isIdempotent))
	if err != nil {
		return err
	}
	go func() {
		for err := range producer.Errors() {
			log.Fatal(err)
		}
	}()
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		producer.Input() <- &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(lines.Text())}
	}
	return producer.Close()
}

type printer struct{}

func (printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (printer) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		fmt.Println(string(message.Value))
		session.MarkMessage(message, "")
	}
	return nil
}

func consume(nodes []string, topic, group string) error {
	config := newConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	member, err := sarama.NewConsumerGroup(nodes, group, config)
	if err != nil {
		return err
	}
	until, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	for until.Err() == nil {
		if err := member.Consume(until, []string{topic}, printer{}); err != nil {
			// It joins again, as its documentation asks for.
			log.Print(err)
		}
	}
	return member.Close()
}

func read(nodes []string, topic, isolation string, starts []string) error {
	config := newConfig()
	config.Consumer.Return.Errors = true
	if isolation == "read_committed" {
		config.Consumer.IsolationLevel = sarama.ReadCommitted
	}
	consumer, err := sarama.NewConsumer(nodes, config)
	if err != nil {
		return err
	}
	failed := make(chan error)
	for partition, start := range starts {
		reader, err := consumer.ConsumePartition(topic, int32(partition), program.Number(start))
		if err != nil {
			return err
		}
		go func() { failed <- <-reader.Errors() }()
		go func() {
			for one := range reader.Messages() {
				program.Print(one.Partition, one.Offset, one.Key, one.Value)
			}
		}()
	}
	return <-failed
}

func transact(nodes []string, topic string, group []string) error {
	config := producerConfig(true)
	config.Producer.Transaction.ID, config.Producer.Transaction.Timeout = topic, 5*time.Minute
	config.Producer.Return.Successes, config.Producer.Partitioner = true, sarama.NewManualPartitioner
	var producer sarama.SyncProducer
	return program.Obey(func(step string, words []string) (err error) {
		switch step {
		case "init":
			producer, err = sarama.NewSyncProducer(nodes, config)
		case "begin":
			err = producer.BeginTxn()
		case "send":
			to, value := int32(program.Number(words[0])), sarama.StringEncoder(words[1])
			_, _, err = producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Partition: to, Key: value, Value: value})
		case "position":
			read := sarama.ConsumerMessage{Topic: group[0], Offset: program.Number(words[0]) - 1}
			err = producer.AddMessageToTxn(&read, group[0], nil)
		case "commit":
			err = producer.CommitTxn()
		case "abort":
			err = producer.AbortTxn()
		}
		return err
	})
}

func main() {
	command, nodes, topic := os.Args[1], strings.Split(os.Args[2], ","), os.Args[3]
	var err error
	switch command {
	case "create":
		err = create(nodes, topic, os.Args[4])
	case "produce":
		err = produce(nodes, topic, len(os.Args) > 4)
	case "consume":
		err = consume(nodes, topic, os.Args[4])
	case "read":
		err = read(nodes, topic, os.Args[4], os.Args[5:])
	case "transact":
		err = transact(nodes, topic, os.Args[4:])
	}
	if err != nil {
		log.Fatal(err)
	}
}
