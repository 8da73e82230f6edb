package cluster

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"
)

// proxy forwards the peer connections that one member receives. While either end is isolated it
// holds data back, as TCP does when packets are dropped.
type proxy struct {
	cluster  *Cluster
	target   *Member
	from, to string
	listener net.Listener
	closed   atomic.Bool
}

func (p *proxy) listen() (err error) {
	if p.listener, err = net.Listen("tcp", p.from); err != nil {
		return err
	}
	go func() {
		for {
			connection, err := p.listener.Accept()
			if err != nil {
				return
			}
			go p.serve(connection)
		}
	}()
	return nil
}

func (p *proxy) close() {
	p.closed.Store(true)
	if p.listener != nil {
		p.listener.Close()
	}
}

func (p *proxy) serve(incoming net.Conn) {
	defer incoming.Close()
	source := p.cluster.owner(incoming)
	if source == nil {
		return
	}
	outgoing, err := net.Dial("tcp", p.to)
	if err != nil {
		return
	}
	go p.forward(source, outgoing, incoming)
	p.forward(source, incoming, outgoing)
}

func (p *proxy) forward(source *Member, from, to net.Conn) {
	defer to.Close()
	buffer := make([]byte, 64<<10)
	for {
		count, readErr := from.Read(buffer)
		for (source.isolated.Load() || p.target.isolated.Load()) && !p.closed.Load() {
			time.Sleep(5 * time.Millisecond)
		}
		if _, err := to.Write(buffer[:count]); err != nil || readErr != nil {
			return
		}
	}
}

// owner returns the member that opened an accepted connection, or nil if the connection is gone.
// All members have the same IP address, so the socket's inode identifies the process.
func (c *Cluster) owner(connection net.Conn) *Member {
	table, err := os.ReadFile("/proc/net/tcp")
	if err != nil {
		return nil
	}
	port := func(address net.Addr) string { return fmt.Sprintf(":%04X", address.(*net.TCPAddr).Port) }
	local, remote := port(connection.RemoteAddr()), port(connection.LocalAddr())
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		if len(fields) < 10 || !strings.HasSuffix(fields[1], local) || !strings.HasSuffix(fields[2], remote) {
			continue
		}
		for _, member := range c.Members {
			if member.hasSocket(fields[9]) {
				return member
			}
		}
	}
	return nil
}

func (m *Member) hasSocket(inode string) bool {
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", m.pid.Load())) // The pattern is valid.
	for _, descriptor := range descriptors {
		if target, err := os.Readlink(descriptor); err == nil && target == "socket:["+inode+"]" {
			return true
		}
	}
	return false
}
