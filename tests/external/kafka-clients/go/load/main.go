// The load of compare.py: one client, franz-go, for any broker. It creates a topic, and prints one line of JSON.
//
// In the shape "wait" each producer waits for each record, in "bulk" it sends as fast as it can, and in "steady" all
// together send a fixed rate, which a consumer times from when each record was due. In "transactions" each commits ten
// records at a time, and a transaction counts as one.
//
// With -controlled, the caller can take measurements of its own that leave out the setup. The program prints "ready",
// starts at the first line of its standard input, and stops early if that input is closed.
package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

var (
	brokers    = flag.String("brokers", "127.0.0.1:9092", "addresses, with commas between them")
	pids       = flag.String("pids", "", "the brokers' processes, with commas between them")
	shape      = flag.String("shape", "wait", "wait, bulk, steady or transactions")
	partitions = flag.Int("partitions", 1, "partitions of the topic")
	producers  = flag.Int("producers", 1, "clients that produce")
	size       = flag.Int("size", 100, "bytes of a value; at least 8")
	duration   = flag.Duration("duration", 3*time.Second, "how long records are sent")
	rate       = flag.Int("rate", 10000, "records a second, in the shape steady")
	timeline   = flag.Bool("timeline", false, "print the longest time of each quarter of a second to standard error")
	probeDir   = flag.String("probe", "", "probe the disk in this directory, and list all stalls on standard error")
	topic      = flag.String("topic", fmt.Sprint("load", time.Now().UnixNano()), "the topic, which may exist")
	pinned     = flag.Bool("pinned", false, "each producer writes to one partition, except in transactions")
	controlled = flag.Bool("controlled", false, "let standard input start and stop the load")

	stopped atomic.Bool
	noise   = make([]byte, 1<<20)
)

// The default of Java's client and of librdkafka.
const linger = 5 * time.Millisecond

type result struct {
	acknowledged atomic.Int64
	lock         sync.Mutex
	millis       []float64
	start        time.Time
	// The most milliseconds of the records that were due in each quarter of a second.
	longest []int64
}

func (r *result) count(_ *kgo.Record, err error) {
	must(err)
	r.acknowledged.Add(1)
}

func (r *result) time(since time.Time) {
	r.lock.Lock()
	defer r.lock.Unlock()
	took := time.Since(since)
	r.millis = append(r.millis, float64(took)/1e6)
	if quarter := int(4 * since.Sub(r.start).Seconds()); quarter >= 0 && quarter < len(r.longest) {
		r.longest[quarter] = max(r.longest[quarter], took.Milliseconds())
	}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func client(more ...kgo.Opt) *kgo.Client {
	all := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(*brokers, ",")...), kgo.DefaultProduceTopic(*topic),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MaxBufferedRecords(50000),
	}
	c, err := kgo.NewClient(append(all, more...)...)
	must(err)
	return c
}

// In the shape steady the value begins with `due`; 0 marks a record that is not timed.
func record(due int64) *kgo.Record {
	at := rand.Intn(len(noise) - *size)
	value := noise[at : at+*size]
	if *shape == "steady" {
		value = slices.Clone(value)
		binary.BigEndian.PutUint64(value, uint64(due))
	}
	return &kgo.Record{Key: noise[at : at+8], Value: value}
}

// Also writes to each partition, so that none is still starting when the clock runs.
func create(ctx context.Context) {
	c := client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.UnknownTopicRetries(100),
		kgo.MetadataMinAge(100*time.Millisecond))
	defer c.Close()
	_, err := kadm.NewClient(c).CreateTopic(ctx, int32(*partitions), -1, nil, *topic)
	if !errors.Is(err, kerr.TopicAlreadyExists) {
		must(err)
	}
	first := make([]*kgo.Record, *partitions)
	for partition := range first {
		first[partition] = record(0)
		first[partition].Partition = int32(partition)
	}
	must(c.ProduceSync(ctx, first...).FirstErr())
}

// Returns when the consumer has read from all partitions. The result waits until it has timed so many records.
func consume(ctx context.Context, r *result) func(int64) {
	c := client(kgo.ConsumeTopics(*topic))
	for read := 0; read < *partitions; must(ctx.Err()) {
		read += c.PollFetches(ctx).NumRecords()
	}
	var timed atomic.Int64
	go func() {
		for ctx.Err() == nil {
			c.PollFetches(ctx).EachRecord(func(one *kgo.Record) {
				if due := int64(binary.BigEndian.Uint64(one.Value)); due != 0 {
					r.time(time.Unix(0, due))
					timed.Add(1)
				}
			})
		}
	}()
	return func(records int64) {
		for ; timed.Load() < records; must(ctx.Err()) {
			time.Sleep(time.Millisecond)
		}
	}
}

func transact(ctx context.Context, c *kgo.Client) {
	must(c.BeginTransaction())
	records := make([]*kgo.Record, 10)
	for n := range records {
		records[n] = record(0)
	}
	must(c.ProduceSync(ctx, records...).FirstErr())
	must(c.EndTransaction(ctx, kgo.TryCommit))
}

func fixedPartitioner(partition int) kgo.Partitioner {
	return kgo.BasicConsistentPartitioner(func(string) func(*kgo.Record, int) int {
		return func(*kgo.Record, int) int { return partition }
	})
}

// A client that has sent its first record.
func producer(ctx context.Context, number int) *kgo.Client {
	if *shape == "transactions" {
		c := client(kgo.TransactionalID(fmt.Sprint(*topic, "-", number)))
		transact(ctx, c)
		return c
	}
	wait := linger
	if *shape == "wait" {
		wait = 0
	}
	options := []kgo.Opt{kgo.ProducerLinger(wait)}
	if *pinned {
		options = append(options, kgo.RecordPartitioner(fixedPartitioner(number%*partitions)))
	}
	c := client(options...)
	must(c.ProduceSync(ctx, record(0)).FirstErr())
	return c
}

func produce(ctx context.Context, c *kgo.Client, start time.Time, r *result) {
	for sent := 0; time.Since(start) < *duration && !stopped.Load(); sent++ {
		switch *shape {
		case "wait":
			since := time.Now()
			r.count(c.ProduceSync(ctx, record(0)).First())
			r.time(since)
		case "transactions":
			since := time.Now()
			transact(ctx, c)
			r.count(nil, nil)
			r.time(since)
		case "bulk":
			c.Produce(ctx, record(0), r.count)
		case "steady":
			due := start.Add(time.Duration(sent**producers) * time.Second / time.Duration(*rate))
			time.Sleep(time.Until(due))
			c.Produce(ctx, record(due.UnixNano()), r.count)
		default:
			log.Fatalf("there is no shape %q", *shape)
		}
	}
	must(c.Flush(ctx))
}

// The processor time of all brokers since their start.
func processorSeconds() (seconds float64) {
	for pid := range strings.FieldsFuncSeq(*pids, func(c rune) bool { return c == ',' }) {
		stat, err := os.ReadFile("/proc/" + pid + "/stat")
		must(err)
		fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
		for _, field := range fields[11:13] {
			ticks, err := strconv.ParseFloat(field, 64)
			must(err)
			seconds += ticks / 100
		}
	}
	return seconds
}

func awaitStart() {
	fmt.Println("ready")
	input := bufio.NewScanner(os.Stdin)
	input.Scan()
	go func() {
		input.Scan()
		stopped.Store(true)
	}()
}

func main() {
	flag.Parse()
	rand.New(rand.NewSource(1)).Read(noise)
	ctx, cancel := context.WithTimeout(context.Background(), *duration+2*time.Minute)
	defer cancel()
	create(ctx)
	clients := make([]*kgo.Client, *producers)
	var all sync.WaitGroup
	for n := range clients {
		all.Go(func() { clients[n] = producer(ctx, n) })
	}
	all.Wait()
	r := result{longest: make([]int64, int(4*duration.Seconds()))}
	untilRead := func(int64) {}
	if *shape == "steady" {
		untilRead = consume(ctx, &r)
	}
	if *controlled {
		awaitStart()
	}
	before, start := processorSeconds(), time.Now()
	r.lock.Lock()
	r.start = start
	r.lock.Unlock()
	for _, c := range clients {
		all.Go(func() { produce(ctx, c, start, &r) })
	}
	var machine probe
	if *probeDir != "" {
		all.Go(func() { machine.run(start) })
	}
	all.Wait()
	seconds, records := time.Since(start).Seconds(), r.acknowledged.Load()
	untilRead(records)
	figures := map[string]float64{
		"records": float64(records),
		"rate":    float64(records) / seconds,
		"cpu_us":  (processorSeconds() - before) * 1e6 / float64(records),
	}
	if slices.Sort(r.millis); len(r.millis) > 0 {
		figures["p50_ms"], figures["p99_ms"] = r.millis[len(r.millis)/2], r.millis[len(r.millis)*99/100]
		figures["max_ms"] = r.millis[len(r.millis)-1]
	}
	if *probeDir != "" {
		machine.report(&r)
	}
	if *timeline {
		fmt.Fprintln(os.Stderr, r.longest)
	}
	must(json.NewEncoder(os.Stdout).Encode(figures))
}
