// Command share is franz-go as a worker; ../../shares/__main__.py says what it does: share BROKERS NAME explicit
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"duramen.test/kafka-clients/program"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

const lock = 4 * time.Second

func work(record *kgo.Record) kgo.AckStatus {
	job := string(record.Value)
	delivery := fmt.Sprint(job, " ", record.DeliveryCount())
	fmt.Println("job", delivery)
	switch {
	case delivery == "die 1":
		os.Exit(0)
	case delivery == "slow 1":
		time.Sleep(lock * 3 / 2)
	case delivery == "once 1" || job == "release":
		return kgo.AckRelease
	case job == "reject":
		return kgo.AckReject
	case job == "renew":
		for range 8 {
			record.Ack(kgo.AckRenew)
			time.Sleep(lock / 5)
		}
		fmt.Println("job renewed")
	}
	return kgo.AckAccept
}

func main() {
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.ShareGroup(os.Args[2]),
		kgo.ConsumeTopics(os.Args[2]),
		// Acknowledgements wait behind a fetch.
		kgo.FetchMaxWait(500 * time.Millisecond),
	}
	if user := program.UserOfEnvironment(); user != nil {
		auth := scram.Auth{User: user.Name, Pass: user.Password}
		options = append(options, kgo.DialTLSConfig(user.TLS), kgo.SASL(auth.AsSha256Mechanism()))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}
	for {
		fetches := client.PollFetches(context.Background())
		fetches.EachError(func(_ string, _ int32, err error) { log.Print(err) })
		fetches.EachRecord(func(record *kgo.Record) { record.Ack(work(record)) })
	}
}
