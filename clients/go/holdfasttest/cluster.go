// Package holdfasttest runs real holdfast clusters for tests.
//
// A cluster is a `holdfast dev` process on free loopback ports, with its data in a temporary
// directory, so tests can run in parallel. On Linux, it also stops if the test process is killed or
// exits without cleaning up.
package holdfasttest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"holdfast.invalid/holdfast"
)

// stopTimeout is how long a cluster may take to stop before it is killed.
const stopTimeout = 30 * time.Second

// Options configures a cluster. The zero value is one node.
type Options struct {
	// Nodes is the size of the cluster, from 1 to 9.
	Nodes int
	// Binary is the server program. The default is $HOLDFAST, or else holdfast on the PATH.
	Binary string
	// Env has settings for all nodes, such as "HOLDFAST_HISTORY=1s". The nodes do not inherit any
	// variable that starts with HOLDFAST_.
	Env []string
}

// Cluster is a running cluster.
type Cluster struct {
	// Endpoints has the client address of each node.
	Endpoints []string

	stop   context.CancelFunc
	output output
	// exited is closed when err is set.
	exited chan struct{}
	err    error
}

// New starts a cluster that stops at the end of the test. It fails the test if that is impossible.
func New(tb testing.TB, options Options) *Cluster {
	tb.Helper()
	cluster, err := Start(tb.Context(), options)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := cluster.Close(); err != nil {
			tb.Error(err)
		}
	})
	return cluster
}

// Start starts a cluster, such as one that TestMain shares among tests, and waits until it accepts
// writes. The context limits only that wait.
func Start(ctx context.Context, options Options) (*Cluster, error) {
	binary, err := exec.LookPath(cmp.Or(options.Binary, os.Getenv("HOLDFAST"), "holdfast"))
	if err != nil {
		return nil, fmt.Errorf("holdfasttest: set $HOLDFAST to the server program, or put it on the PATH: %w", err)
	}
	running, stop := context.WithCancel(context.Background())
	ready := make(chan []string, 1)
	c := &Cluster{stop: stop, output: output{ready: ready}, exited: make(chan struct{})}

	cmd := exec.CommandContext(running, binary, "dev", "--base-port=0", "--nodes="+strconv.Itoa(cmp.Or(options.Nodes, 1)))
	inherited := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "HOLDFAST_") })
	// Small log files save disk space and time.
	cmd.Env = slices.Concat(inherited, []string{"HOLDFAST_SLOT_BYTES=8MiB"}, options.Env)
	cmd.Stdout, cmd.Stderr = &c.output, &c.output
	cmd.SysProcAttr = stopWithParent()
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, stopTimeout
	go func() {
		// Linux takes the thread that started a process for its parent, so that thread must live
		// on.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer close(c.exited)
		c.err = cmd.Run()
	}()

	select {
	case c.Endpoints = <-ready:
		return c, nil
	case <-c.exited:
		stop()
		return nil, fmt.Errorf("holdfasttest: %s exited before it was ready (%v):\n%s", cmd, c.err, c.Output())
	case <-ctx.Done():
		return nil, errors.Join(fmt.Errorf("holdfasttest: %s is not ready: %w", cmd, ctx.Err()), c.Close())
	}
}

// Client returns a new client of the cluster, which is closed at the end of the test.
func (c *Cluster) Client(tb testing.TB) *holdfast.Client {
	tb.Helper()
	client, err := holdfast.New(holdfast.Config{Endpoints: c.Endpoints})
	if err != nil {
		tb.Fatal(err)
	}
	// A test may have stopped the cluster, and its sessions with it.
	tb.Cleanup(func() { _ = client.Close() })
	return client
}

// Output returns what `holdfast dev` has printed so far, including the addresses of its other APIs.
func (c *Cluster) Output() string { return c.output.String() }

// Close stops the cluster, and waits until its processes have exited and its data is removed. It
// fails if the cluster exited unexpectedly.
func (c *Cluster) Close() error {
	c.stop()
	<-c.exited
	if errors.Is(c.err, context.Canceled) {
		return nil
	}
	return fmt.Errorf("holdfasttest: the cluster did not stop cleanly (%v):\n%s", c.err, c.Output())
}

// output collects the text of a process, and reports the addresses in its line "ready ADDR,…".
type output struct {
	mu    sync.Mutex
	text  bytes.Buffer
	ready chan<- []string
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.text.Write(p)
	if o.ready == nil {
		return len(p), nil
	}
	_, rest, _ := strings.Cut("\n"+o.text.String(), "\nready ")
	if addresses, _, complete := strings.Cut(rest, "\n"); complete {
		o.ready <- strings.Split(addresses, ",")
		o.ready = nil
	}
	return len(p), nil
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}
