package holdfast

import (
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast.invalid/holdfast/internal/clock"
)

const (
	// closeTimeout limits how long Close tries to close the sessions.
	closeTimeout = 5 * time.Second
	// inflightMaxDefault stands for a node's limit of requests in flight until one has announced
	// it.
	inflightMaxDefault = 4096
)

// Client is a client of one cluster. It is safe for concurrent use.
type Client struct {
	KV

	config  Config
	timeout time.Duration
	// lastTimeout is the default timeout of the latest calls.
	lastTimeout atomic.Pointer[sharedTimeout]
	// calls has unused calls. A global pool would share channels among the bubbles of synctest.
	calls sync.Pool
	// now is a clock that counts suspensions.
	now func() time.Duration

	// open ends when Close has flushed the producers, and life when it has closed the sessions.
	open, life context.Context
	beginClose context.CancelCauseFunc
	endLife    context.CancelCauseFunc

	// reads is the same lane as data, unless the client reads from its endpoints.
	data, reads, control, keepAlives *lane
	lockWaits, watches               *pool

	producers producerSet
	endpoints endpoints
	names     names
	grace     loginGrace
	// cluster is the ID in the first Welcome.
	cluster     atomic.Pointer[clusterID]
	inflightMax atomic.Int64
	// loadedAt is when reads and writes were last seen to fill the link.
	loadedAt atomic.Pointer[time.Time]

	// waiters counts the calls of Lock in progress.
	waiters atomic.Int64

	watchingSuspensions sync.Once
	mu                  sync.Mutex
	// sessions has those that are neither lost nor known to be closed.
	sessions map[*Session]struct{}
}

// New returns a client, which connects when it is first used. It fails only if config is invalid.
func New(config Config) (*Client, error) {
	config = config.withDefaults()
	if err := config.validate(); err != nil {
		return nil, configError(err)
	}
	c := &Client{config: config, timeout: config.Timeout, now: clock.Now, sessions: make(map[*Session]struct{})}
	c.KV = KV{client: c}
	c.open, c.beginClose = context.WithCancelCause(context.Background())
	c.life, c.endLife = context.WithCancelCause(context.Background())
	c.endpoints.configured = config.Endpoints
	c.names.lookUp, c.names.dial = net.DefaultResolver.LookupHost, new(net.Dialer).DialContext
	if config.Dial == nil {
		c.config.Dial = c.names.connect
	}
	c.inflightMax.Store(inflightMaxDefault)

	c.data = c.newLane(laneKind{name: "data", bulk: true})
	c.reads = c.data
	if config.ReadFromEndpoints {
		c.reads = c.newLane(laneKind{name: "reads", bulk: true, pinned: true})
	}
	c.control = c.newLane(laneKind{name: "control"})
	c.keepAlives = c.newLane(laneKind{name: "keep-alives", polled: true})
	c.lockWaits = newPool(c.control)
	c.watches = newPool(c.newLane(laneKind{name: "watches", pinned: config.ReadFromEndpoints}))
	return c, nil
}

// Close first closes the producers, and waits until their messages are stored or their timeouts
// end. If a producer fails, or has failed without a call returning that error, Close returns an
// error with the number of unsent messages.
//
// It then fails the calls in progress with [ErrClosed], closes the sessions, which releases their
// locks, and closes the connections. If the cluster does not respond within 5 s, Close returns an
// error, and the remaining sessions expire by their TTL.
func (c *Client) Close() error {
	// A producer's batches may require a lock, so they go before the sessions.
	first := c.producers.close()
	closed := closedError("the client is closed")
	c.beginClose(closed)
	ctx, cancel := context.WithTimeout(c.life, min(c.timeout, closeTimeout))
	defer cancel()
	var closing []*task
	for _, s := range c.openSessions() {
		closing = append(closing, s.startClose())
	}
	for _, t := range closing {
		if err := c.await(ctx, t, "a session to close"); first == nil {
			first = err
		}
	}
	c.endLife(closed)
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.sessions)
	return first
}

func (c *Client) openSessions() []*Session {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.sessions))
}

func (c *Client) register(s *Session) {
	c.watchingSuspensions.Do(func() { go c.watchSuspensions(c.now(), time.Now()) })
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sessions[s] = struct{}{}
}

func (c *Client) forget(s *Session) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.sessions, s)
}

// watchSuspensions wakes the sessions after the machine was suspended, which stops their timers.
func (c *Client) watchSuspensions(total time.Duration, awake time.Time) {
	const interval, gapMin = 100 * time.Millisecond, 50 * time.Millisecond
	for sleep(c.open, interval) {
		lastTotal, lastAwake := total, awake
		total, awake = c.now(), time.Now()
		if total-lastTotal-awake.Sub(lastAwake) > gapMin {
			for _, s := range c.openSessions() {
				s.checkExpiry()
				signal(s.resumed)
			}
		}
	}
}

// cleanupLane returns the lane for a request that frees locks. It follows the writes in flight,
// which could otherwise take effect under a lock's next holder. The caller must end the locks'
// contexts first, so that no further write with such a context is sent.
func (c *Client) cleanupLane() *lane {
	if conn := c.data.connection(); conn != nil && conn.hasWritesInFlight() {
		return c.data
	}
	return c.control
}
