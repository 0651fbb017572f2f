package shop

import (
	"slices"
	"testing"
	"time"

	"duramen/duramentest"
)

// A program for the module of commit f550718c, which must work with every later release. It uses every field.
func TestReleasedAPI(t *testing.T) {
	cluster := duramentest.Start(t, duramentest.Options{
		Nodes:  1,
		Topics: []string{"orders:2"},
		Flags:  []string{},
		Env:    []string{"DURAMEN_KAFKA_NUM_PARTITIONS=2"},
	})
	node := cluster.Nodes()[0]
	if node.ID != 1 || node.PID == 0 || slices.Contains([]string{node.RPC, node.DataDir, node.Log}, "") {
		t.Errorf("the node is %+v", node)
	}
	if !slices.Equal(cluster.Brokers(), []string{node.Kafka}) || cluster.SchemaRegistryURL() != "http://"+node.HTTP {
		t.Errorf("the addresses are %v and %s", cluster.Brokers(), cluster.SchemaRegistryURL())
	}

	faults := []duramentest.Fault{
		{Request: duramentest.Produce, Error: "NOT_LEADER_OR_FOLLOWER", Times: 2, Topic: "orders", ClientID: "c"},
		{Request: duramentest.Fetch, Delay: time.Second, Times: 1, Fired: 0},
		{Request: duramentest.OffsetCommit, LoseAnswer: true, Times: 1},
		{Request: duramentest.Heartbeat, Disconnect: true, Times: 1},
		{Request: duramentest.Request("end-txn"), Disconnect: true, Times: 1},
		{Request: duramentest.EndTxn, LoseAnswer: true, Times: 1},
	}
	for _, fault := range faults {
		cluster.AddFault(t, fault, 1)
	}
	if listed := cluster.Faults(t, 1); !slices.Equal(listed, faults) {
		t.Errorf("the faults are %+v", listed)
	}
	cluster.ClearFaults(t, 1)
	if listed := cluster.Faults(t); len(listed) != 0 {
		t.Errorf("the faults %+v remain", listed)
	}

	for _, end := range []func(testing.TB, int){cluster.Kill, cluster.Stop} {
		end(t, 1)
		if cluster.Nodes()[0].PID != 0 {
			t.Error("the node still runs")
		}
		cluster.Start(t, 1)
	}
}
