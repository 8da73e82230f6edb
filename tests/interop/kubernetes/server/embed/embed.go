// Package embed stands in for etcd's embedded server in Kubernetes' storage tests. It starts the
// `etcd` program on PATH, which is the original or the shim for holdfast, and answers no request.
package embed

import (
	"bufio"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

const readyLine = "ready to serve client requests"

// Config has the settings that the tests use.
type Config struct {
	Name, Dir, InitialCluster             string
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ListenClientUrls, AdvertiseClientUrls []url.URL
	WatchProgressNotifyInterval           time.Duration
	UnsafeNoFsync                         bool
	QuotaBackendBytes                     int64
	ClientTLSInfo                         transport.TLSInfo
	ZapLoggerBuilder                      any
}

// NewConfig returns the default settings.
func NewConfig() *Config { return &Config{Name: "default"} }

// NewZapLoggerBuilder discards the logger, because the server logs in its own process.
func NewZapLoggerBuilder(any) any { return nil }

// InitialClusterFromName returns the member list of a cluster that has only this server.
func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + c.AdvertisePeerUrls[0].String()
}

func (c *Config) flags() []string {
	flags := []string{
		"--name=" + c.Name,
		"--data-dir=" + c.Dir,
		"--initial-cluster=" + c.InitialCluster,
		"--listen-peer-urls=" + c.ListenPeerUrls[0].String(),
		"--initial-advertise-peer-urls=" + c.AdvertisePeerUrls[0].String(),
		"--listen-client-urls=" + c.ListenClientUrls[0].String(),
		"--advertise-client-urls=" + c.AdvertiseClientUrls[0].String(),
	}
	if c.WatchProgressNotifyInterval != 0 {
		flags = append(flags, "--watch-progress-notify-interval="+c.WatchProgressNotifyInterval.String())
	}
	if c.QuotaBackendBytes != 0 {
		flags = append(flags, fmt.Sprint("--quota-backend-bytes=", c.QuotaBackendBytes))
	}
	return flags
}

// Etcd is a started server.
type Etcd struct{ Server *Server }

// StartEtcd starts the server process. Server.ReadyNotify reports when it serves requests.
func StartEtcd(config *Config) (*Etcd, error) {
	process := exec.Command("etcd", config.flags()...)
	log, err := process.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := process.Start(); err != nil {
		return nil, err
	}
	server := &Server{
		process: process,
		url:     config.AdvertiseClientUrls[0].String(),
		ready:   make(chan struct{}),
		exited:  make(chan error),
	}
	go server.follow(log)
	return &Etcd{server}, nil
}

// Close stops the server.
func (e *Etcd) Close() { e.Server.Stop() }

// Err returns a channel that is closed when the server has exited.
func (e *Etcd) Err() <-chan error { return e.Server.exited }

// Server is the server process and its single-member cluster.
type Server struct {
	process *exec.Cmd
	url     string
	ready   chan struct{}
	exited  chan error
}

// ReadyNotify returns a channel that is closed when the server serves requests.
func (s *Server) ReadyNotify() <-chan struct{} { return s.ready }

// Cluster returns the server itself, which is the only member.
func (s *Server) Cluster() *Server { return s }

// ClientURLs returns the address for clients.
func (s *Server) ClientURLs() []string { return []string{s.url} }

// Stop kills the process and waits for its exit.
func (s *Server) Stop() {
	_ = s.process.Process.Kill() // Fails only if the process has already exited.
	<-s.exited
}

// follow reads the server's log until the process exits, and prints the log if the process ended by
// itself.
func (s *Server) follow(log io.Reader) {
	var text strings.Builder
	isReady := false
	for lines := bufio.NewScanner(log); lines.Scan(); {
		fmt.Fprintln(&text, lines.Text())
		if !isReady && strings.Contains(lines.Text(), readyLine) {
			isReady = true
			close(s.ready)
		}
	}
	if err := s.process.Wait(); fmt.Sprint(err) != "signal: killed" {
		fmt.Fprintf(os.Stderr, "the server exited unexpectedly (%v):\n%s", err, &text)
	}
	close(s.exited)
}
