// The module duramentest as a project uses it. .ci/check go runs these tests.
package shop

import (
	"context"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"duramen/duramentest"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func connect(t *testing.T, cluster *duramentest.Cluster, options ...kgo.Opt) (*kgo.Client, context.Context) {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(cluster.Brokers()...),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(100*time.Millisecond))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return client, ctx
}

func send(t *testing.T, ctx context.Context, client *kgo.Client, partition int32) (offset int64) {
	t.Helper()
	record := &kgo.Record{Topic: "orders", Partition: partition, Value: []byte("one book")}
	if err := client.ProduceSync(ctx, record).FirstErr(); err != nil {
		t.Fatal(err)
	}
	return record.Offset
}

// fatal stands in for a test that is expected to fail.
type fatal struct {
	testing.TB
	message string
}

func (f *fatal) Fatal(arguments ...any) { f.Fatalf("%s", fmt.Sprint(arguments...)) }

func (f *fatal) Fatalf(format string, arguments ...any) {
	f.message = fmt.Sprintf(format, arguments...)
	runtime.Goexit()
}

func failsWith(t *testing.T, text string, action func(testing.TB)) {
	t.Helper()
	inner, done := &fatal{TB: t}, make(chan struct{})
	go func() {
		defer close(done)
		action(inner)
	}()
	<-done
	if !strings.Contains(inner.message, text) {
		t.Errorf("expected a failure with %q, and got %q", text, inner.message)
	}
}

func TestRecordsSurviveAKillAndAStop(t *testing.T) {
	cluster := duramentest.Start(t, duramentest.Options{Nodes: 3, Topics: []string{"orders:3"}})
	client, ctx := connect(t, cluster)
	round := func() {
		for partition := range int32(3) {
			send(t, ctx, client, partition)
		}
	}
	round()
	cluster.Kill(t, 1)
	if connection, err := net.Dial("tcp", cluster.Nodes()[0].Kafka); err == nil {
		connection.Close()
		t.Fatal("the killed node accepts connections")
	}
	round()
	cluster.Start(t, 1)
	// From here on a majority needs the restarted node.
	cluster.Stop(t, 2)
	round()
	if nodes := cluster.Nodes(); nodes[0].PID == 0 || nodes[1].PID != 0 || nodes[2].ID != 3 {
		t.Fatalf("%+v", nodes)
	}
	consumer, ctx := connect(t, cluster, kgo.ConsumeTopics("orders"))
	for read := 0; read < 9; read += consumer.PollFetches(ctx).NumRecords() {
		if ctx.Err() != nil {
			t.Fatalf("read %d of 9 records", read)
		}
	}
}

func TestALostAnswerMakesAPlainProducerStoreTwice(t *testing.T) {
	cluster := duramentest.Start(t, duramentest.Options{Topics: []string{"orders"}})
	client, ctx := connect(t, cluster, kgo.DisableIdempotentWrite())
	send(t, ctx, client, 0)
	cluster.AddFault(t, duramentest.Fault{Request: duramentest.Produce, LoseAnswer: true})
	if offset := send(t, ctx, client, 0); offset != 2 {
		t.Fatalf("the retry has offset %d", offset)
	}
}

func TestFaultsAreListedAndCleared(t *testing.T) {
	cluster := duramentest.Start(t, duramentest.Options{Nodes: 3})
	faults := []duramentest.Fault{
		{Request: duramentest.Produce, Error: "NOT_LEADER_OR_FOLLOWER", Times: 3, Topic: "orders"},
		{Request: duramentest.Fetch, Delay: 2 * time.Second, Times: 1, ClientID: "shop"},
		{Request: duramentest.OffsetCommit, LoseAnswer: true, Times: 1},
		{Request: duramentest.Heartbeat, Disconnect: true, Times: 1},
		{Request: duramentest.EndTxn, Disconnect: true, Times: 1},
	}
	for _, fault := range faults {
		cluster.AddFault(t, fault, 2)
	}
	if listed := cluster.Faults(t); !slices.Equal(listed, faults) {
		t.Fatalf("%+v", listed)
	}
	cluster.ClearFaults(t)
	cluster.Kill(t, 3)
	cluster.AddFault(t, faults[0])
	if listed := cluster.Faults(t); !slices.Equal(listed, []duramentest.Fault{faults[0], faults[0]}) {
		t.Fatalf("%+v", listed)
	}
	failsWith(t, "node 3 is not running", func(t testing.TB) { cluster.AddFault(t, faults[0], 3) })
	failsWith(t, "no such error", func(t testing.TB) {
		cluster.AddFault(t, duramentest.Fault{Request: duramentest.Produce, Error: "NO_SUCH_ERROR"})
	})
}

func TestOnlyGivenVariablesReachTheNodes(t *testing.T) {
	t.Setenv("DURAMEN_KAFKA_NUM_PARTITIONS", "5")
	for expected, env := range map[int32][]string{1: nil, 3: {"DURAMEN_KAFKA_NUM_PARTITIONS=3"}} {
		client, ctx := connect(t, duramentest.Start(t, duramentest.Options{Env: env}))
		request := kmsg.NewPtrCreateTopicsRequest()
		request.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: "orders", NumPartitions: -1, ReplicationFactor: -1}}
		answer, err := request.RequestWith(ctx, client)
		if err != nil || answer.Topics[0].NumPartitions != expected {
			t.Fatalf("expected %d partitions: %+v, %v", expected, answer, err)
		}
	}
}

func TestAFailedStartShowsTheReason(t *testing.T) {
	failsWith(t, "--no-such-flag", func(t testing.TB) {
		duramentest.Start(t, duramentest.Options{Flags: []string{"--no-such-flag"}})
	})
	failsWith(t, `kafka.num_partitions is "x"`, func(t testing.TB) {
		duramentest.Start(t, duramentest.Options{Env: []string{"DURAMEN_KAFKA_NUM_PARTITIONS=x"}})
	})
	failsWith(t, "did you mean DURAMEN_KAFKA_NUM_PARTITIONS", func(t testing.TB) {
		duramentest.Start(t, duramentest.Options{Env: []string{"DURAMEN_KAFKA_NUM_PARTITION=3"}})
	})
	failsWith(t, "write NAME=VALUE", func(t testing.TB) {
		duramentest.Start(t, duramentest.Options{Env: []string{"DURAMEN_KAFKA_NUM_PARTITIONS"}})
	})
	cluster := duramentest.Start(t, duramentest.Options{})
	cluster.Kill(t, 1)
	taken, err := net.Listen("tcp", cluster.Brokers()[0])
	if err != nil {
		t.Fatal(err)
	}
	failsWith(t, "in use", func(t testing.TB) { cluster.Start(t, 1) })
	taken.Close()
	cluster.Start(t, 1)

	t.Setenv("PATH", t.TempDir())
	failsWith(t, "add its directory to PATH", func(t testing.TB) { duramentest.Start(t, duramentest.Options{}) })
}

func TestTheEndOfATestRemovesNodeAndDirectory(t *testing.T) {
	var node duramentest.Node
	t.Run("inner", func(t *testing.T) {
		node = duramentest.Start(t, duramentest.Options{}).Nodes()[0]
		if _, err := os.Stat(node.DataDir); err != nil {
			t.Fatal(err)
		}
	})
	for _, path := range []string{node.DataDir, node.Log, fmt.Sprint("/proc/", node.PID)} {
		if _, err := os.Stat(path); err == nil {
			t.Errorf("%s remains", path)
		}
	}
}

func TestHoldsNodesUntilKilled(t *testing.T) {
	file := os.Getenv("HOLDING")
	if file == "" {
		t.Skip(".ci/check go runs it by itself, and kills it")
	}
	duramentest.Start(t, duramentest.Options{Nodes: 3})
	if err := os.WriteFile(file, []byte(strconv.Itoa(os.Getpid())), 0o600); err != nil {
		t.Fatal(err)
	}
	<-t.Context().Done()
}
