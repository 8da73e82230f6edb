package holdfast

// This file has the state of a connection: its queue, its requests in flight, and its end. Its two
// goroutines are in conn_io.go, and its failure detector is in liveness.go.
//
// Invariants:
//   - A submitted call is queued or in flight until it is abandoned, or completed exactly once.
//   - A failure is NotDone only if no byte of the request was written, or if the node says so.
//   - A request is encoded under the mutex, so the caller's data is not read after abandon.
//   - A call whose context has ended does not leave the queue for the socket.

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"holdfast.invalid/holdfast/internal/flow"
	"holdfast.invalid/holdfast/internal/wire"
)

// The part of a node's in-flight limits that is left for pings and urgent requests.
const reservedRequests, reservedBytes = 8, 64 << 10

// A conn is a connection that has completed its handshake.
type conn struct {
	*link
	lane *lane
	// relays is set if requests allow the node to forward them to the leader.
	relays atomic.Bool
	// queueDelay is how long a new call would wait in the queue, in nanoseconds.
	queueDelay atomic.Int64
	// rejectionsLeft is how many new calls may still be rejected.
	rejectionsLeft atomic.Int64
	// leaderNode is the node that led when the lane adopted the connection.
	leaderNode atomic.Uint64
	// retiredAt is nil while the connection accepts calls. A retired connection closes when its
	// last call is complete.
	retiredAt atomic.Pointer[time.Time]
	liveness  liveness
	// wake tells the writer that out is no longer empty. It is closed with the connection.
	wake chan struct{}

	mu      sync.Mutex
	queue   queue
	sent    map[uint64]inflight
	streams map[uint64]*stream
	window  flow.Window
	encoder wire.Encoder
	// out has the frames that the writer has not taken: those after takenID, up to lastID.
	out             []byte
	takenID, lastID uint64
	// waiting counts the requests in sent whose replies the node may delay indefinitely.
	waiting int
	// writes counts the requests in sent that can change the state.
	writes int
	// refusals counts the pauses since the last successful call.
	refusals int
	paused   bool
	// served is set once a call has succeeded.
	served bool
	closed bool
}

// inflight is a request that awaits its reply.
type inflight struct {
	// call is nil if nothing waits for the reply.
	call   *call
	charge flow.Charge
	// windowed requests occupy the window, and waits are counted in conn.waiting.
	windowed, waits bool
	opensStream     bool
	isWrite         bool
}

// A link is a socket after the handshake.
type link struct {
	welcome
	addr string
	// socket is the TCP connection below transport, which can be closed without blocking.
	socket, transport net.Conn
	reader            wire.Reader
	roundTrip         time.Duration
}

func newConn(l *lane, link *link) *conn {
	c := &conn{
		link:    link,
		lane:    l,
		wake:    make(chan struct{}, 1),
		sent:    make(map[uint64]inflight),
		streams: make(map[uint64]*stream),
		window:  flow.NewWindow(link.roundTrip),
	}
	go c.readLoop()
	go c.writeLoop()
	return c
}

func (c *conn) retired() bool { return c.retiredAt.Load() != nil }

// submit starts an attempt of a call.
func (c *conn) submit(call *call) {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.retired():
		call.fail(errNotSent)
		return
	case call.probe:
		c.send(call, now)
	case call.urgent:
		c.queue.pushFront(call)
	default:
		c.queue.pushBack(call)
	}
	c.dispatch(now)
}

// abandon takes a call back. It returns false if the attempt is complete, so that done is signaled.
func (c *conn) abandon(call *call) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if call.attempt.queued {
		c.queue.remove(call)
		c.estimateQueueDelay(time.Now())
		call.attempt.failure = errNotSent
		return true
	}
	request := c.sent[call.attempt.id]
	if request.call != call {
		return false
	}
	call.attempt.failure = errNoReply
	request.call = nil
	c.sent[call.attempt.id] = request
	c.closeIfDrained()
	return true
}

// pause holds the queue back after the node has refused a call. The calls retry at once and wait in
// the queue, so that a backoff costs one timer however many goroutines it concerns.
func (c *conn) pause(atLeast time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.paused {
		return
	}
	c.paused = true
	c.refusals++
	time.AfterFunc(max(atLeast, backoff(c.refusals, retryBackoffMax)), func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.paused = false
		c.dispatch(time.Now())
	})
}

// record returns whether any call has succeeded, and the number of pauses since the last success.
func (c *conn) record() (served bool, refusals int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.served, c.refusals
}

func (c *conn) hasWritesInFlight() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.writes > 0
}

// retire sends the calls back to their lane, which no longer uses this connection. Only those that
// cannot be repeated stay, until they have their replies.
func (c *conn) retire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.drain(&Error{Code: ErrUnavailable, Message: "the client left " + c.addr})
}

// close ends the connection, and fails its calls with failure.
func (c *conn) close(failure *Error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.shutDown(failure)
}

// lost returns the failure of the calls in flight on a connection that has broken.
func (c *conn) lost(cause error) *Error {
	return &Error{Code: ErrUnavailable, Message: c.addr + ": connection lost: " + cause.Error()}
}

// The remaining methods require the mutex.

func (c *conn) shutDown(failure *Error) {
	now := time.Now()
	if c.closed {
		return
	}
	c.closed = true
	c.retiredAt.CompareAndSwap(nil, &now)
	close(c.wake)
	c.socket.Close()
	c.dismissWaiting()
	for id, request := range c.sent {
		switch {
		case request.call == nil:
		case id > c.takenID:
			request.call.fail(errNotSent)
		default:
			request.call.fail(failure)
		}
	}
	clear(c.sent)
	c.out = nil
}

// drain retires the connection, and fails the repeatable calls in flight with failure.
func (c *conn) drain(failure *Error) {
	now := time.Now()
	c.retiredAt.CompareAndSwap(nil, &now)
	c.dismissWaiting()
	for id, request := range c.sent {
		if request.call != nil && request.call.effect != unrepeatable {
			request.call.fail(failure)
			request.call = nil
			c.sent[id] = request
		}
	}
	c.closeIfDrained()
}

func (c *conn) closeIfDrained() {
	if !c.retired() {
		return
	}
	for _, request := range c.sent {
		if request.call != nil {
			return
		}
	}
	c.shutDown(errNoReply)
}

// dismissWaiting returns the queued calls to their callers, and ends the streams.
func (c *conn) dismissWaiting() {
	for c.queue.front != nil {
		call := c.queue.front
		c.queue.remove(call)
		call.fail(errNotSent)
	}
	for _, s := range c.streams {
		c.endStream(s)
	}
}

// dispatch sends queued calls while there is room, and sheds those that would be too late.
func (c *conn) dispatch(now time.Time) {
	for !c.paused && c.queue.front != nil {
		call := c.queue.front
		if !call.urgent && !call.waits && !c.hasRoom() {
			break
		}
		c.queue.remove(call)
		switch {
		case isClosed(call.canceled) || isClosed(call.scope.Done()):
			// The caller has not woken yet, and the release of its lock may already be on its way.
			call.fail(errNotSent)
		case c.isTooLate(call, now):
			call.fail(errShed)
		default:
			c.send(call, now)
		}
	}
	c.estimateQueueDelay(now)
}

func (c *conn) estimateQueueDelay(now time.Time) {
	if oldest := c.queue.front; oldest != nil {
		c.queueDelay.Store(int64(c.window.QueueDelay(c.queue.length, now.Sub(oldest.started))))
	} else if c.queueDelay.Load() != 0 {
		c.queueDelay.Store(0)
	}
}

func (c *conn) hasRoom() bool {
	return c.window.Calls() == 0 || c.window.HasRoom() &&
		int64(c.window.Calls()) < c.inflightMax-reservedRequests &&
		c.window.RequestBytes() < c.inflightBytesMax-reservedBytes
}

// isTooLate spares a call that a node has refused, because its own timeout reports the refusal.
func (c *conn) isTooLate(call *call, now time.Time) bool {
	return !call.deadline.IsZero() && !call.waits && call.lastFailure == nil &&
		c.window.TooLate(now.Sub(call.started), call.deadline.Sub(now))
}

func (c *conn) send(call *call, now time.Time) {
	if call.needsV11 && c.version < 11 {
		call.fail(notDone(ErrUnsupportedVersion,
			"the request needs protocol version 11, but %s has version %d; upgrade the cluster", c.addr, c.version))
		return
	}
	size, ok := c.write(call.request, call.origin())
	if !ok {
		call.fail(notDone(ErrTooLarge, "the request exceeds the cluster's limit of %d bytes", c.requestBytesMax))
		return
	}
	request := inflight{
		call:        call,
		charge:      flow.Charge{SentAt: now, Bytes: size, LargeReply: call.largeReply},
		windowed:    !call.waits && !call.probe,
		waits:       call.waits,
		opensStream: call.stream != nil,
		isWrite:     call.effect != readOnly,
	}
	if request.isWrite {
		c.writes++
	}
	if request.windowed {
		c.window.Sent(request.charge, max(call.deadline.Sub(call.started), 0))
	} else if request.waits {
		c.waiting++
	}
	call.attempt.id = c.lastID
	c.sent[c.lastID] = request
}

// post sends a small request for whose reply nothing waits.
func (c *conn) post(req request) {
	c.write(req, origin{})
	c.sent[c.lastID] = inflight{}
}

// write encodes a request with the next ID, and returns its size. It fails if that is too large.
func (c *conn) write(req request, from origin) (size int, ok bool) {
	before := len(c.out)
	c.encoder.Begin(c.out, c.requestBytesMax)
	encodeBody(&c.encoder, req, from)
	c.out, ok = c.encoder.End(wire.Header{Kind: req.kind(), Relay: c.relays.Load(), ID: c.lastID + 1})
	if !ok {
		return 0, false
	}
	c.lastID++
	if before == 0 {
		signal(c.wake)
	}
	c.expectReply()
	return len(c.out) - before, true
}

// fail completes an attempt without a frame.
func (c *call) fail(failure *Error) {
	c.attempt.failure = failure
	c.done <- struct{}{}
}
