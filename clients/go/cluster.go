//go:build unix

// Package duramentest starts duramen as the Kafka broker of a test. The program must be in PATH.
//
// A function that takes a [testing.TB] ends that test if it fails, so call it from the test's goroutine.
// Parallel tests can share a [Cluster].
package duramentest

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// Options say what to start. The zero value is one node without topics.
type Options struct {
	Nodes  int      // from 1 to 7
	Topics []string // to create, each NAME or NAME:PARTITIONS
	Flags  []string // further flags of duramen serve, for each node
	Env    []string // NAME=VALUE; the test's own DURAMEN_ variables reach no node
}

// Node is a node as it was when [Cluster.Nodes] was called.
type Node struct {
	ID               int // from 1; also Kafka's broker id
	PID              int // 0 while the node is down
	Kafka, RPC, HTTP string
	DataDir          string `json:"data_dir"`
	Log              string // the file of its log
}

// Cluster is one node or several, on free ports of this machine and with a temporary directory.
type Cluster struct {
	mu      sync.Mutex
	nodes   []Node
	process *exec.Cmd
	input   io.WriteCloser
	answers *bufio.Reader
	stderr  strings.Builder
	close   func() error
}

// Start returns when all nodes serve and the topics have leaders. The nodes and their directory are gone when the
// test ends, or when its process does in any way.
func Start(t testing.TB, options Options) *Cluster {
	t.Helper()
	program, err := exec.LookPath("duramen")
	if err != nil {
		t.Fatalf("duramen: %v: install the program, and add its directory to PATH", err)
	}
	if options.Nodes == 0 {
		options.Nodes = 1
	}
	for _, entry := range options.Env {
		if !strings.Contains(entry, "=") {
			t.Fatalf("duramen: %s in Env has no value: write NAME=VALUE", entry)
		}
	}
	arguments := []string{"serve", "--temporary", fmt.Sprint("--nodes=", options.Nodes)}
	for _, topic := range options.Topics {
		arguments = append(arguments, "--topic="+topic)
	}
	c, err := spawn(program, append(arguments, options.Flags...), options.Env)
	if err != nil {
		t.Fatalf("duramen: cannot run %s: %v", program, err)
	}
	if err := c.readAnswer(); err != nil {
		_ = c.close() // err says more
		t.Fatalf("duramen: %v", err)
	}
	t.Cleanup(func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if err := c.close(); err != nil {
			t.Errorf("duramen: ended with %v:\n%s", err, &c.stderr)
		}
	})
	return c
}

// Brokers returns the Kafka addresses of all nodes: the bootstrap servers. Restarts do not change them.
func (c *Cluster) Brokers() []string {
	var addresses []string
	for _, node := range c.Nodes() {
		addresses = append(addresses, node.Kafka)
	}
	return addresses
}

// SchemaRegistryURL returns the URL of the schema registry at the first node.
func (c *Cluster) SchemaRegistryURL() string {
	return "http://" + c.Nodes()[0].HTTP
}

// Nodes returns all nodes, in the order of their ids.
func (c *Cluster) Nodes() []Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.nodes)
}

// Kill ends a node with SIGKILL.
func (c *Cluster) Kill(t testing.TB, node int) {
	t.Helper()
	c.command(t, "kill", node)
}

// Stop ends a node with SIGTERM, so that it hands its partitions over first.
func (c *Cluster) Stop(t testing.TB, node int) {
	t.Helper()
	c.command(t, "stop", node)
}

// Start starts a node that is down, with its data and ports, and returns when it serves. Its faults are gone.
func (c *Cluster) Start(t testing.TB, node int) {
	t.Helper()
	c.command(t, "start", node)
}

func spawn(program string, arguments, env []string) (*Cluster, error) {
	c := &Cluster{process: exec.Command(program, arguments...)}
	// In a session of its own, it outlives a kill of the test's process group, and can clean up.
	c.process.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	inherited := slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "DURAMEN_") })
	// With that variable, a misspelt one keeps the nodes from starting.
	c.process.Env = append(append(inherited, "DURAMEN_REJECT_UNKNOWN_VARIABLES=true"), env...)
	c.process.Stderr = &c.stderr
	input, err := c.process.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := c.process.StdoutPipe()
	if err != nil {
		return nil, err
	}
	c.input, c.answers = input, bufio.NewReader(output)
	c.close = sync.OnceValue(func() error {
		_ = input.Close() // the request to end; Wait says how that went
		return c.process.Wait()
	})
	return c, c.process.Start()
}

func (c *Cluster) command(t testing.TB, verb string, node int) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	// The write fails only if the process has ended, which the read reports with the reason.
	_, _ = fmt.Fprintln(c.input, verb, node)
	if err := c.readAnswer(); err != nil {
		t.Fatalf("duramen: %s %d: %v", verb, node, err)
	}
}

func (c *Cluster) readAnswer() error {
	line, err := c.answers.ReadBytes('\n')
	if err != nil {
		_ = c.close() // ProcessState has the outcome
		return fmt.Errorf("ended with %v:\n%s", c.process.ProcessState, &c.stderr)
	}
	var answer struct {
		Nodes []Node
		Error string
	}
	if err := json.Unmarshal(line, &answer); err != nil {
		return fmt.Errorf("expected a JSON object, but got %q: %w", line, err)
	}
	if answer.Error != "" {
		return errors.New(answer.Error)
	}
	for i := range answer.Nodes {
		answer.Nodes[i].ID = i + 1
	}
	c.nodes = answer.Nodes
	return nil
}
