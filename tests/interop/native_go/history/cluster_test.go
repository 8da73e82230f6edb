package history

// This file runs three nodes whose connections all pass through gates, which a test can close.

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"holdfast.invalid/holdfast"
)

// A site is a node or a client, which can be cut off from the nodes, and a node also from clients.
type site struct{ cutFromNodes, cutFromClients atomic.Bool }

type node struct {
	site
	addr, peerAddr string
	args           []string
	log            *os.File
	process        *exec.Cmd
}

type cluster struct {
	t     *testing.T
	nodes []*node
}

func startCluster(t *testing.T) *cluster {
	c, dir := &cluster{t: t}, t.TempDir()
	// The listeners reserve the nodes' ports until the gates have theirs.
	var reserved []net.Listener
	for range 3 {
		client, peer := listen(t), listen(t)
		reserved = append(reserved, client, peer)
		c.nodes = append(c.nodes, &node{addr: client.Addr().String(), peerAddr: peer.Addr().String()})
	}
	for i, from := range c.nodes {
		var peers []string
		for j, to := range c.nodes {
			gate := openGate(t, to.peerAddr, func() bool { return from.cutFromNodes.Load() || to.cutFromNodes.Load() })
			peers = append(peers, fmt.Sprintf("%d=%s", j+1, gate))
		}
		from.args = []string{
			"serve", fmt.Sprint("--id=", i+1), "--data=" + filepath.Join(dir, fmt.Sprint(i+1)), "--slot-bytes=8MiB",
			"--listen=" + from.addr, "--peer-listen=" + from.peerAddr, "--peers=" + strings.Join(peers, ","),
		}
		var err error
		if from.log, err = os.Create(filepath.Join(dir, fmt.Sprint(i+1, ".log"))); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.stop(from) })
	}
	for _, listener := range reserved {
		listener.Close()
	}
	for _, n := range c.nodes {
		c.start(n)
	}
	return c
}

func (c *cluster) start(n *node) {
	n.process = exec.Command("holdfast", n.args...)
	n.process.Stdout, n.process.Stderr = n.log, n.log
	if err := n.process.Start(); err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) kill(n *node) {
	if n.process != nil && n.process.Process != nil {
		n.process.Process.Kill()
		n.process.Wait()
	}
	n.process = nil
}

func (c *cluster) stop(n *node) {
	c.kill(n)
	n.log.Close()
	if text, err := os.ReadFile(n.log.Name()); err == nil && c.t.Failed() {
		c.t.Logf("log of %s:\n%s", n.addr, text)
	}
}

func (c *cluster) endpoints() (addrs []string) {
	for _, n := range c.nodes {
		addrs = append(addrs, n.addr)
	}
	return addrs
}

// leader waits until all nodes follow one leader and accept writes.
func (c *cluster) leader() *node {
	endpoints := "--endpoints=" + strings.Join(c.endpoints(), ",")
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		var status []struct{ Leader int }
		output, _ := exec.Command("holdfast", "status", "--output=json", endpoints).Output()
		if json.Unmarshal(output, &status) != nil || len(status) != len(c.nodes) {
			continue
		}
		if id := status[0].Leader; id > 0 && status[1].Leader == id && status[2].Leader == id {
			return c.nodes[id-1]
		}
	}
	c.t.Fatal("the nodes do not agree on a leader")
	return nil
}

// connect returns a client at a new site.
func (c *cluster) connect(timeout time.Duration) (*holdfast.Client, *site) {
	from, gates := new(site), make(map[string]string)
	for _, to := range c.nodes {
		gates[to.addr] = openGate(c.t, to.addr, func() bool { return from.cutFromNodes.Load() || to.cutFromClients.Load() })
	}
	client, err := holdfast.New(holdfast.Config{
		Endpoints: c.endpoints(),
		Timeout:   timeout,
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, gates[addr])
		},
	})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { client.Close() })
	return client, from
}

func listen(t *testing.T) net.Listener {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return listener
}

// openGate returns an address that leads to target. While the gate is closed, it holds data back,
// as TCP does when packets are dropped, so a request can arrive long after its client gave up.
func openGate(t *testing.T, target string, closed func() bool) string {
	listener := listen(t)
	carry := func(to, from net.Conn) {
		defer to.Close()
		for buffer := make([]byte, 32<<10); ; {
			n, err := from.Read(buffer)
			for closed() && t.Context().Err() == nil {
				time.Sleep(10 * time.Millisecond)
			}
			if _, writeErr := to.Write(buffer[:n]); err != nil || writeErr != nil {
				return
			}
		}
	}
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", target)
			if err != nil {
				near.Close()
				continue
			}
			go carry(near, far)
			go carry(far, near)
		}
	}()
	return listener.Addr().String()
}
