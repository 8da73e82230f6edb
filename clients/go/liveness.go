package holdfast

// This file detects dead connections. It measures silence in ticks, each of which is a read that
// has timed out. A stall of this process therefore counts as one tick at most, and the client's own
// load cannot make a healthy node look dead.
//
// Silence only retires a connection. The node may be paused, so a write that cannot be repeated
// waits for its reply there, until its deadline or until another node leads.

import (
	"errors"
	"sync/atomic"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

const (
	// The length of a tick while a reply is due, and while only watches and lock waits are open.
	busyTick, waitingTick = 50 * time.Millisecond, 500 * time.Millisecond
	// The silence after which the client sends a ping, in the same two cases.
	busyPingAfter, waitingPingAfter = 250 * time.Millisecond, 1500 * time.Millisecond
	// suspectAfter is how late a ping may be before the client looks for a new leader.
	suspectAfter = 150 * time.Millisecond
	// pingTimeout is how late a ping may be on a fast, idle link before the connection is retired.
	pingTimeout = 750 * time.Millisecond
	// A ping may also wait behind bufferedBytesMax of requests, on a link as slow as slowLinkRate.
	bufferedBytesMax, slowLinkRate = 256 << 10, 128 << 10
	transitMax                     = time.Second * bufferedBytesMax / slowLinkRate
	// doublingsMax limits how often the ping timeout doubles after earlier timeouts.
	doublingsMax = 3
)

var errUnresponsive = errors.New("the node is not responding")

type liveness struct {
	// active is set when data arrives or a large write progresses, and cleared by each tick.
	active atomic.Bool
	// writing is set while the writer has frames.
	writing atomic.Bool
	// suspect is set while a ping is late.
	suspect atomic.Bool
	// runQueue is how long the writer last waited behind runnable goroutines, in nanoseconds.
	runQueue atomic.Int64

	// The connection's mutex guards the other fields.

	// interval is the length of the current tick, or 0 while nothing is in flight.
	interval time.Duration
	// silence is the time since the last activity, and overdue its part with a ping in flight.
	silence, overdue time.Duration
	// pingID is 0 unless a ping is in flight.
	pingID   uint64
	pingedAt time.Time
}

// tick runs in the reader when the read deadline has passed. It fails if the node is unresponsive
// and has been replaced as the leader.
func (c *conn) tick() error {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil
	}
	c.measureSilence()
	l := &c.liveness
	interval, pingAfter := busyTick, busyPingAfter
	switch {
	case len(c.sent)+len(c.streams) == 0:
		interval, l.silence = 0, 0
		c.reader.Trim()
	case len(c.sent) == c.waiting:
		interval, pingAfter = waitingTick, waitingPingAfter
	}
	c.startTick(interval)
	if c.lane.bulk && c.window.Loaded() {
		c.lane.client.loadedAt.Store(&now)
	}
	if l.pingID == 0 && (l.silence >= pingAfter || c.window.NeedsPing(now)) {
		c.post(emptyRequest(wire.Ping))
		c.window.Pinged()
		l.pingID, l.pingedAt = c.lastID, now
	}
	if l.overdue >= c.pingTimeout(now) {
		if !c.retired() {
			c.lane.timeouts.Add(1)
			c.drain(c.lost(errUnresponsive))
		}
		if leader := c.lane.leaderNode.Load(); c.closed || leader != c.node && leader != c.leaderNode.Load() {
			return errUnresponsive
		}
	}
	if l.suspect.Store(l.overdue >= suspectAfter+2*c.roundTrip); l.suspect.Load() {
		c.lane.reconsider()
	}
	return nil
}

// pace precedes each read of a polled lane. While a reply is due, the reader spends its ticks
// asleep, and waits for the network only briefly.
func (c *conn) pace(drained bool) {
	c.mu.Lock()
	due := c.liveness.interval == busyTick
	c.mu.Unlock()
	if !due {
		return
	}
	if drained {
		time.Sleep(busyTick)
	}
	_ = c.transport.SetReadDeadline(time.Now().Add(time.Millisecond))
}

// The remaining methods require the connection's mutex.

func (c *conn) measureSilence() {
	switch l := &c.liveness; {
	case l.active.Swap(false):
		l.silence, l.overdue = 0, 0
	case len(c.out) > 0 && !l.writing.Load():
		// The writer has not been scheduled, so the node has nothing to answer yet.
	case l.pingID != 0:
		l.overdue += l.interval
	default:
		l.silence += l.interval
	}
}

func (c *conn) pingTimeout(now time.Time) time.Duration {
	transit := time.Duration(min(c.window.RequestBytes(), bufferedBytesMax)) * time.Second / slowLinkRate
	if loadedAt := c.lane.client.loadedAt.Load(); loadedAt != nil && now.Sub(*loadedAt) < time.Second {
		// A router's queue delays all connections, and a new one would be no faster.
		transit = transitMax
	}
	return (pingTimeout+transit)<<min(c.lane.timeouts.Load(), doublingsMax) + 2*c.roundTrip
}

// expectReply makes the ticks frequent, after a request was sent.
func (c *conn) expectReply() {
	if c.liveness.interval != busyTick {
		c.startTick(busyTick)
	}
}

func (c *conn) startTick(interval time.Duration) {
	var deadline time.Time
	switch c.liveness.interval = interval; {
	case interval == busyTick && c.lane.polled:
		// This ends the reader's wait for the network, and pace takes over.
		deadline = time.Now()
	case interval > 0:
		deadline = time.Now().Add(interval)
	}
	// This fails only on a closed socket, which the next read reports.
	_ = c.transport.SetReadDeadline(deadline)
}

func (c *conn) ponged(now time.Time) {
	// The writer and the reader have each waited for a core, which says nothing about the link.
	took := now.Sub(c.liveness.pingedAt)
	c.window.Ponged(now, max(took-2*time.Duration(c.liveness.runQueue.Load()), min(took, c.roundTrip)))
	c.liveness.pingID = 0
	c.liveness.suspect.Store(false)
}
