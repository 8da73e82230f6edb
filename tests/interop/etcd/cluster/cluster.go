// Package cluster runs server processes on loopback. The program takes etcd's flags: it is either
// etcd or the shim that starts holdfast.
package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	readyLine    = "ready to serve client requests"
	startTimeout = time.Minute
	// Ports are below the ephemeral range, so that no outgoing connection can occupy one.
	firstPort, portCount = 28000, 1000
)

var portsUsed atomic.Int64

func nextAddress() string {
	return fmt.Sprintf("127.0.0.1:%d", firstPort+portsUsed.Add(1)%portCount)
}

// Options describes a cluster.
type Options struct {
	Program string
	Size    int
	// Flags are passed to every member.
	Flags []string
	// Proxied routes peer traffic through proxies, which Isolate needs.
	Proxied bool
}

// Member is one server process.
type Member struct {
	// Endpoint is the address for clients.
	Endpoint string

	command  []string
	logPath  string
	process  *exec.Cmd
	pid      atomic.Int64
	isolated atomic.Bool
}

// Cluster is a set of members with their data in one temporary directory.
type Cluster struct {
	Members []*Member

	dir     string
	proxies []*proxy
}

// Start starts a new cluster and waits until all members serve requests.
func Start(options Options) (*Cluster, error) {
	dir, err := os.MkdirTemp("", "cluster")
	if err != nil {
		return nil, err
	}
	c := &Cluster{dir: dir}
	if err := c.start(options); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (c *Cluster) start(options Options) error {
	var peers []string
	for i := range options.Size {
		name := fmt.Sprintf("member-%d", i)
		member := &Member{Endpoint: nextAddress(), logPath: filepath.Join(c.dir, name+".log")}
		listen := nextAddress()
		advertise := listen
		if options.Proxied {
			advertise = nextAddress()
			c.proxies = append(c.proxies, &proxy{cluster: c, target: member, from: advertise, to: listen})
		}
		member.command = append([]string{
			options.Program,
			"--name=" + name,
			"--data-dir=" + filepath.Join(c.dir, name),
			"--listen-client-urls=http://" + member.Endpoint,
			"--advertise-client-urls=http://" + member.Endpoint,
			"--listen-peer-urls=http://" + listen,
			"--initial-advertise-peer-urls=http://" + advertise,
		}, options.Flags...)
		c.Members = append(c.Members, member)
		peers = append(peers, name+"=http://"+advertise)
	}
	for _, proxy := range c.proxies {
		if err := proxy.listen(); err != nil {
			return err
		}
	}
	for _, member := range c.Members {
		member.command = append(member.command, "--initial-cluster="+strings.Join(peers, ","))
		if err := member.Start(); err != nil {
			return err
		}
	}
	for _, member := range c.Members {
		if err := member.waitUntilReady(); err != nil {
			return err
		}
	}
	return nil
}

// Endpoints returns the client addresses of all members.
func (c *Cluster) Endpoints() (endpoints []string) {
	for _, member := range c.Members {
		endpoints = append(endpoints, member.Endpoint)
	}
	return endpoints
}

// Logs returns the end of each member's log.
func (c *Cluster) Logs() string {
	var logs strings.Builder
	for _, member := range c.Members {
		fmt.Fprintf(&logs, "--- %s\n%s", filepath.Base(member.logPath), member.logTail())
	}
	return logs.String()
}

// Close kills the members and removes their data.
func (c *Cluster) Close() {
	for _, member := range c.Members {
		member.Kill()
	}
	for _, proxy := range c.proxies {
		proxy.close()
	}
	os.RemoveAll(c.dir)
}

// Start starts the process, without waiting until it serves requests.
func (m *Member) Start() error {
	log, err := os.OpenFile(m.logPath, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	process := exec.Command(m.command[0], m.command[1:]...)
	process.Stdout, process.Stderr = log, log
	if err := process.Start(); err != nil {
		return err
	}
	m.process = process
	m.pid.Store(int64(process.Process.Pid))
	return nil
}

// Kill ends the process with SIGKILL, if it runs.
func (m *Member) Kill() {
	if m.process != nil {
		// Both calls report only that the process has ended.
		_ = m.process.Process.Kill()
		_ = m.process.Wait()
		m.process = nil
	}
}

// Pause stops the process with SIGSTOP.
func (m *Member) Pause() error { return m.process.Process.Signal(syscall.SIGSTOP) }

// Resume continues a paused process.
func (m *Member) Resume() error { return m.process.Process.Signal(syscall.SIGCONT) }

// Isolate blocks or unblocks all traffic between this member and its peers. Clients still reach it.
func (m *Member) Isolate(isolated bool) { m.isolated.Store(isolated) }

func (m *Member) waitUntilReady() error {
	for deadline := time.Now().Add(startTimeout); time.Now().Before(deadline); {
		log, err := os.ReadFile(m.logPath)
		if err != nil || bytes.Contains(log, []byte(readyLine)) {
			return err
		}
		time.Sleep(20 * time.Millisecond)
	}
	return errors.New("the server did not start:\n" + m.logTail())
}

func (m *Member) logTail() string {
	log, err := os.ReadFile(m.logPath)
	if err != nil {
		return err.Error()
	}
	return string(log[max(0, len(log)-3000):])
}
