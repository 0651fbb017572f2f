//go:build unix

package duramentest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"testing"
	"time"
)

// Request is a kind of Kafka request.
type Request string

// The kinds of request that can have faults.
const (
	Produce      Request = "produce"
	Fetch        Request = "fetch"
	OffsetCommit Request = "offset-commit"
	Heartbeat    Request = "heartbeat"
	EndTxn       Request = "end-txn"
)

// Fault is what a node does to the next requests of one kind. Set one of Error, Delay, LoseAnswer and Disconnect.
type Fault struct {
	Request    Request       `json:"request"`
	Error      string        `json:"error,omitempty"`       // answer with this error of Kafka, and store nothing
	Delay      time.Duration `json:"-"`                     // wait before the work; in whole milliseconds
	LoseAnswer bool          `json:"lose_answer,omitempty"` // do the work, and close the connection
	Disconnect bool          `json:"disconnect,omitempty"`  // close the connection before the work
	Times      int           `json:"times,omitempty"`       // for this many requests; 0 means 1
	Topic      string        `json:"topic,omitempty"`       // only for requests that name this topic
	ClientID   string        `json:"client_id,omitempty"`   // only for this client
	Fired      int           `json:"fired,omitempty"`       // set by [Cluster.Faults]: how often it has happened
}

type wireFault struct {
	Fault
	DelayMS int64 `json:"delay_ms,omitempty"`
}

// No proxy, and no kept connection, which would be dead after a restart.
var client = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 30 * time.Second}

// AddFault adds a fault to the given nodes, or else to each running node. Each counts its own requests.
func (c *Cluster) AddFault(t testing.TB, fault Fault, nodes ...int) {
	t.Helper()
	fault.Fired = 0
	body, err := json.Marshal(wireFault{fault, fault.Delay.Milliseconds()})
	if err != nil {
		t.Fatalf("duramen: %v", err)
	}
	if len(c.running(t, nodes)) == 0 {
		t.Fatal("duramen: no node is running: start one before you add a fault")
	}
	c.call(t, http.MethodPost, body, nodes)
}

// Faults returns the faults of the given nodes, or else of all running nodes, including those that are spent.
func (c *Cluster) Faults(t testing.TB, nodes ...int) []Fault {
	t.Helper()
	return c.call(t, http.MethodGet, nil, nodes)
}

// ClearFaults removes the faults of the given nodes, or else of all.
func (c *Cluster) ClearFaults(t testing.TB, nodes ...int) {
	t.Helper()
	c.call(t, http.MethodDelete, nil, nodes)
}

func (c *Cluster) running(t testing.TB, ids []int) []Node {
	t.Helper()
	running := slices.DeleteFunc(c.Nodes(), func(node Node) bool {
		return node.PID == 0 || len(ids) > 0 && !slices.Contains(ids, node.ID)
	})
	for _, id := range ids {
		if !slices.ContainsFunc(running, func(node Node) bool { return node.ID == id }) {
			t.Fatalf("duramen: node %d is not running: faults need a running node", id)
		}
	}
	return running
}

func (c *Cluster) call(t testing.TB, method string, body []byte, nodes []int) []Fault {
	t.Helper()
	var faults []Fault
	for _, node := range c.running(t, nodes) {
		listed, err := callNode(node, method, body)
		if err != nil {
			t.Fatalf("duramen: node %d: %v", node.ID, err)
		}
		for _, fault := range listed {
			fault.Delay = time.Duration(fault.DelayMS) * time.Millisecond
			faults = append(faults, fault.Fault)
		}
	}
	return faults
}

func callNode(node Node, method string, body []byte) ([]wireFault, error) {
	request, err := http.NewRequest(method, "http://"+node.HTTP+"/v1/faults", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", response.Status, text)
	}
	var answer struct{ Faults []wireFault }
	err = json.Unmarshal(text, &answer)
	return answer.Faults, err
}
