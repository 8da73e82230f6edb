package holdfast

// This file establishes a connection to one address.

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

const (
	// handshakeTimeout covers name resolution, TCP, TLS and the login.
	handshakeTimeout = 15 * time.Second
	// hedgeAfter is how long an attempt may be silent before the client tries an alternative too.
	hedgeAfter = 200 * time.Millisecond
	// redialAfterMax is the longest time between parallel attempts to one address.
	redialAfterMax = 2 * time.Second
)

// dial connects to addr. While the first attempt is silent, it starts more, because a name or a
// load balancer may have led to a dead node, or a partition may have ended. A retryable error is a
// failure of the node or the network; any other error is a rejection of this client.
func (c *Client) dial(ctx context.Context, addr string) (*link, *Error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	links, failed := make(chan *link), make(chan *Error, 1)
	attempt := func(first bool) {
		link, err := c.handshake(ctx, addr)
		if err != nil {
			if first {
				failed <- err
			}
			return
		}
		select {
		case links <- link:
		case <-ctx.Done():
			link.socket.Close()
		}
	}
	delay := redialAfterMax / 2
	if c.endpoints.isOnly(addr) {
		delay = hedgeAfter
	}
	go attempt(true)
	for ; ; delay = min(2*delay, redialAfterMax) {
		select {
		case link := <-links:
			return link, nil
		case err := <-failed:
			return nil, err
		case <-ctx.Done():
			return nil, handshakeError(addr, ctx.Err())
		case <-time.After(delay):
			go attempt(false)
		}
	}
}

func (c *Client) handshake(ctx context.Context, addr string) (*link, *Error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	socket, err := c.config.Dial(ctx, "tcp", addr)
	if err != nil {
		return nil, handshakeError(addr, err)
	}
	stop := context.AfterFunc(ctx, func() { socket.Close() })
	link := &link{addr: addr, socket: socket, transport: socket}
	if err = c.secure(link); err == nil {
		err = c.greet(link)
	}
	if !stop() {
		err = errUnresponsive
	}
	if err != nil {
		socket.Close()
		return nil, handshakeError(addr, err)
	}
	c.names.answered(socket)
	return link, nil
}

func (c *Client) secure(link *link) error {
	if c.config.TLS == nil {
		return nil
	}
	config := c.config.TLS.Clone()
	config.MinVersion = tls.VersionTLS13
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(link.addr)
	}
	secured := tls.Client(link.socket, config)
	link.transport = secured
	return secured.Handshake()
}

// greet sends Hello and checks the Welcome.
func (c *Client) greet(link *link) error {
	login, err := c.config.login()
	if err != nil {
		return err
	}
	hello, err := c.hello(link, login)
	if err != nil {
		return err
	}
	sent := time.Now()
	if _, err := link.transport.Write(hello); err != nil {
		return err
	}
	frame, err := link.readFirstFrame()
	if err != nil {
		return err
	}
	link.roundTrip = time.Since(sent)
	if frame.Kind == wire.Error {
		refusal, err := decodeFrame(frame.Kind, frame.Body, decodeRefusal)
		if err != nil {
			return err
		}
		c.grace.review(refusal.err)
		return refusal.err
	}
	if link.welcome, err = decodeFrame(frame.Kind, frame.Body, decodeWelcome); err != nil {
		return err
	}
	if link.version < versionMin || link.version > versionMax {
		return notDone(ErrUnsupportedVersion, "the node chose protocol version %d, which was not offered", link.version)
	}
	cluster := link.cluster
	if c.cluster.CompareAndSwap(nil, &cluster); *c.cluster.Load() != cluster {
		return notDone(ErrWrongCluster, "the node belongs to cluster %v, not %v", cluster, c.cluster.Load())
	}
	c.inflightMax.Store(link.inflightMax)
	c.grace.accept(login)
	return nil
}

func (c *Client) hello(link *link, login login) ([]byte, error) {
	if login.secret != "" && c.config.TLS == nil && !link.isLocal() {
		return nil, notDone(ErrUnauthenticated, "the client sends a password or token without TLS only to localhost or a loopback address; set Config.TLS")
	}
	var e wire.Encoder
	e.Begin(nil, handshakeBytesMax)
	helloRequest{versionMin, versionMax, c.cluster.Load(), c.config.Name, login}.encode(&e)
	frame, ok := e.End(wire.Header{Kind: wire.Hello, ID: 1})
	if !ok {
		return nil, notDone(ErrTooLarge, "the login exceeds the handshake's limit of %d bytes", handshakeBytesMax)
	}
	return frame, nil
}

func (l *link) readFirstFrame() (wire.Frame, error) {
	for {
		if frame, ok, err := l.reader.Next(handshakeBytesMax); ok || err != nil {
			return frame, err
		}
		if err := l.reader.Fill(l.transport); err != nil {
			return wire.Frame{}, err
		}
	}
}

// isLocal checks both the address and the socket: [Config.Dial] may connect to a local proxy for a
// remote node, or the reverse.
func (l *link) isLocal() bool {
	host, _, _ := net.SplitHostPort(l.addr)
	tcp, ok := l.socket.RemoteAddr().(*net.TCPAddr)
	return ok && tcp.IP.IsLoopback() && (strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback())
}

func handshakeError(addr string, err error) *Error {
	var (
		refused    *Error
		distrusted *tls.CertificateVerificationError
		plaintext  tls.RecordHeaderError
		alert      *net.OpError
	)
	failure := &Error{Code: ErrUnavailable, Certainty: NotDone, Message: err.Error(), cause: err}
	switch {
	case errors.As(err, &refused):
		failure = refused.with(NotDone)
	case errors.As(err, &distrusted), errors.As(err, &plaintext), errors.As(err, &alert) && alert.Op == "remote error":
		failure.Code = ErrUnauthenticated
	}
	switch failure.Code {
	case ErrWrongCluster:
		failure.Message += "; create a new client if the cluster was recovered"
	case ErrUnsupportedVersion:
		failure.Message += "; if the node is older than release 0.1.6, stop all nodes and upgrade them"
	}
	failure.Message = addr + ": " + failure.Message
	return failure
}
