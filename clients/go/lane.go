package holdfast

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

const (
	// A lane asks for the members' addresses at intervals that double between these bounds.
	refreshMin, refreshMax = time.Second, 30 * time.Second
	// relayPeriod is how long a lane uses a follower before it tries to reach the leader again.
	relayPeriod = 5 * time.Second
)

// A lane carries one kind of traffic, on one connection at a time. TCP delivers in order, so only a
// separate connection keeps a keep-alive from waiting behind large values. Lanes share no mutex
// that callers take, so neither can a crowd of goroutines in one lane delay another.
type lane struct {
	laneKind
	client *Client
	log    *slog.Logger
	// ctx ends when the lane is closed, and with it all its connections and goroutines.
	ctx   context.Context
	close context.CancelFunc
	// current is the latest connection, which may be retired.
	current atomic.Pointer[conn]
	// leaderNode is the leader that a node has last reported to a search.
	leaderNode atomic.Uint64
	// problem describes why the lane has no connection.
	problem atomic.Pointer[Error]
	// timeouts counts the recent connections that were retired because a ping timed out.
	timeouts  atomic.Int32
	searching atomic.Bool
	// fruitless counts the consecutive connections that broke unused. The running search owns it.
	fruitless int

	mu     sync.Mutex
	change *change
}

type laneKind struct {
	name string
	// bulk lanes carry reads and writes.
	bulk bool
	// pinned lanes use the configured endpoints, instead of following the leader.
	pinned bool
	// polled lanes look for replies on a timer. If all cores are busy, Go runs a goroutine that a
	// timer has woken next, but one that the network has woken after all other runnable ones.
	polled bool
}

// A change is the next time that a lane gets a connection, or that its search ends.
type change struct {
	done chan struct{}
	// rejection is set before done is closed, if every node has rejected the client.
	rejection *Error
}

func (c *Client) newLane(kind laneKind) *lane {
	l := &lane{laneKind: kind, client: c, log: c.config.Logger.With("lane", kind.name)}
	l.ctx, l.close = context.WithCancel(c.life)
	l.change = &change{done: make(chan struct{})}
	return l
}

// connection returns the connection that accepts the lane's calls, or nil.
func (l *lane) connection() *conn {
	if conn := l.current.Load(); conn != nil && !conn.retired() {
		return conn
	}
	return nil
}

// nextChange makes sure that a search is running, and returns the event to wait for.
func (l *lane) nextChange() *change {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.connection() != nil {
		past := &change{done: make(chan struct{})}
		close(past.done)
		return past
	}
	l.reconsider()
	return l.change
}

// reconsider starts a search, unless one is running. The current connection stays in use meanwhile.
func (l *lane) reconsider() {
	if l.searching.Load() || l.searching.Swap(true) {
		return
	}
	go func() {
		rejection := newSearch(l).run()
		l.searching.Store(false)
		l.announce(rejection)
	}()
}

// adopt makes next the lane's connection. Only the running search calls it.
func (l *lane) adopt(next *conn, relays bool) {
	next.relays.Store(relays)
	next.leaderNode.Store(l.leaderNode.Load())
	previous := l.current.Swap(next)
	if previous == next {
		return
	}
	l.log.Debug("connected", "address", next.addr, "node", next.node, "relayed", relays)
	l.problem.Store(nil)
	if previous != nil {
		previous.retire()
	}
	l.announce(nil)
	if !l.pinned {
		go l.tend(next)
	}
}

func (l *lane) announce(rejection *Error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.change.rejection = rejection
	close(l.change.done)
	l.change = &change{done: make(chan struct{})}
}

// tend keeps the members' addresses current for as long as the lane uses conn, and leads the lane
// back to the leader if conn relays.
func (l *lane) tend(conn *conn) {
	for delay := refreshMin; ; delay = min(2*delay, refreshMax) {
		l.askStatus(l.ctx, conn)
		if conn.relays.Load() {
			delay = relayPeriod
		}
		if !sleep(l.ctx, delay) || l.connection() != conn {
			return
		}
		if conn.relays.Load() {
			l.reconsider()
		} else if delay == refreshMax && l.timeouts.Load() > 0 {
			l.timeouts.Add(-1)
		}
	}
}

func (l *lane) askStatus(ctx context.Context, conn *conn) (nodeStatus, bool) {
	status, ok := ask(ctx, conn, emptyRequest(wire.Status), decodeNodeStatus)
	l.client.endpoints.learn(status.peers...)
	return status, ok
}

// warmUp connects the lane ahead of its first call, which may come when the link is full.
func (l *lane) warmUp() {
	if l.connection() == nil {
		l.reconsider()
	}
}
