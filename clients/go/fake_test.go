package holdfast

// This file has a scripted node. It runs in memory, under the virtual time of package synctest.

import (
	"context"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

const fakeTTL = 9 * time.Second

type fakeNode struct {
	version uint16
	client  *Client

	mu       sync.Mutex
	handlers map[wire.Kind]func(fakeRequest)
	counts   map[wire.Kind]int
	reads    int
	// suspended is added to the client's clock, and not to its timers.
	suspended time.Duration
}

type fakeRequest struct {
	wire.Header
	body []byte
	conn net.Conn
	// turn orders the writes to conn. The fake clock does not advance during a mutex wait.
	turn chan struct{}
}

// withFakeNode runs a test with a leader that grants sessions and locks, and ignores other calls.
func withFakeNode(t *testing.T, config Config, test func(*testing.T, *fakeNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := &fakeNode{version: versionMax, counts: make(map[wire.Kind]int)}
		n.handlers = map[wire.Kind]func(fakeRequest){
			wire.Hello:            n.welcome,
			wire.Ping:             func(r fakeRequest) { r.reply(wire.Pong) },
			wire.SessionOpen:      func(r fakeRequest) { r.reply(wire.SessionOpened, 5, 1, millis(fakeTTL)) },
			wire.SessionKeepAlive: func(r fakeRequest) { r.reply(wire.SessionAlive, millis(fakeTTL)) },
			wire.SessionClose:     func(r fakeRequest) { r.send(wire.SessionClosed, func(e *wire.Encoder) { e.Bool(true) }) },
			wire.LockClaim:        func(r fakeRequest) { r.reply(wire.LockGranted, 41) },
			wire.LockRelease:      func(r fakeRequest) { r.reply(wire.LockReleased) },
		}
		config.Endpoints, config.Dial = []string{"node.invalid:7400"}, n.dial
		var err error
		if n.client, err = New(config); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		n.client.now = func() time.Duration {
			n.mu.Lock()
			defer n.mu.Unlock()
			return time.Since(start) + n.suspended
		}
		// The bubble fails the test if a goroutine remains after Close.
		defer time.Sleep(time.Minute)
		defer n.client.Close()
		// Pings keep the virtual time running, so the bubble does not detect an endless wait.
		defer time.AfterFunc(time.Hour, func() { panic(t.Name() + " still waits after an hour") }).Stop()
		test(t, n)
	})
}

// handle replaces the handler for a kind of request; nil ignores those requests.
func (n *fakeNode) handle(kind wire.Kind, handler func(fakeRequest)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.handlers[kind] = handler
}

func (n *fakeNode) count(kind wire.Kind) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.counts[kind]
}

func (n *fakeNode) suspend(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.suspended += d
}

func (n *fakeNode) dial(context.Context, string, string) (net.Conn, error) {
	near, far := net.Pipe()
	go n.serve(far)
	return near, nil
}

func (n *fakeNode) serve(conn net.Conn) {
	turn := make(chan struct{}, 1)
	for r := new(wire.Reader); r.Fill(conn) == nil; {
		n.mu.Lock()
		n.reads++
		n.mu.Unlock()
		for frame, ok, _ := r.Next(valueBytesMax); ok; frame, ok, _ = r.Next(valueBytesMax) {
			n.mu.Lock()
			n.counts[frame.Kind]++
			handler := n.handlers[frame.Kind]
			n.mu.Unlock()
			if handler != nil {
				handler(fakeRequest{frame.Header, frame.Body, conn, turn})
			}
		}
	}
}

func (n *fakeNode) welcome(r fakeRequest) {
	r.send(wire.Welcome, func(e *wire.Encoder) {
		e.Uint16(n.version)
		e.Uint128(goldenCluster)
		e.Uint64(1)
		e.Bool(true)
		e.Uint64(1)
		e.String("node.invalid:7400")
		for _, limit := range []uint32{keyBytesMax, 1 << 20, 4096, 16 << 20} {
			e.Uint32(limit)
		}
	})
}

func (r fakeRequest) send(kind wire.Kind, body func(*wire.Encoder)) {
	var e wire.Encoder
	e.Begin(nil, replyBytesMax)
	body(&e)
	frame, _ := e.End(wire.Header{Kind: kind, ID: r.ID})
	r.turn <- struct{}{}
	_, _ = r.conn.Write(frame)
	<-r.turn
}

func (r fakeRequest) reply(kind wire.Kind, fields ...uint64) {
	r.send(kind, func(e *wire.Encoder) {
		for _, field := range fields {
			e.Uint64(field)
		}
	})
}

// refuse sends an error with a certainty as the protocol numbers it: 0 not done, 2 unknown.
func (r fakeRequest) refuse(code Code, certainty uint8) {
	r.send(wire.Error, func(e *wire.Encoder) {
		e.Uint16(uint16(code))
		e.Uint8(certainty)
		e.String("refused")
		e.Bool(false)
		e.Bool(false)
	})
}

// inTurn returns a handler that uses each of handlers once, and then stays with the last.
func inTurn(handlers ...func(fakeRequest)) func(fakeRequest) {
	var mu sync.Mutex
	return func(r fakeRequest) {
		mu.Lock()
		handler := handlers[0]
		if len(handlers) > 1 {
			handlers = handlers[1:]
		}
		mu.Unlock()
		handler(r)
	}
}
