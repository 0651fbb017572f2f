// Command produce is franz-go's producer, as lost_answers.py describes. It is built in the module ../kafka-clients/go.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	options := []kgo.Opt{kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.DefaultProduceTopic(os.Args[2])}
	if os.Args[3] != "idempotent" {
		options = append(options, kgo.DisableIdempotentWrite())
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	record, err := client.ProduceSync(context.Background(), kgo.StringRecord("paid")).First()
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(record.Offset)
}
