package holdfast

// This file finds the best connection for a lane. A search runs while the lane has no connection,
// and while its node is silent, refuses calls or relays them. It starts one scout per address, as
// needed. A scout connects, and then keeps asking its node who leads.
//
//	A scout reports                            The search
//	a failure                                  starts the next scout
//	a rejection, as all others have            fails the waiting calls
//	that its node leads                        ends with that connection
//	that another node leads                    starts a scout for that node
//	the same, but the leader is unreachable    ends with that connection, which relays
//	that no node leads                         starts the next scout, and lends the connection to a
//	                                           lane that has none, for stale reads

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"
)

const (
	// searchTimeout ends a search that nothing may need any more. A waiting call starts another.
	searchTimeout = 20 * time.Second
	pollInterval  = 50 * time.Millisecond
	// failoverTime is how long the cluster is expected to need to replace a leader that has failed.
	failoverTime = 2 * time.Second
	// relayPatience is how long a lane that relays already waits for a connection to the leader.
	relayPatience = 3 * time.Second
	// refusalsMax is the number of consecutive backoffs after which a lane prefers another
	// follower.
	refusalsMax = 3
)

type search struct {
	lane *lane
	// previous was the lane's connection when the search began.
	previous *conn
	reports  chan report
	// scouts has the last report from each address.
	scouts map[string]report
}

// A report is the state of one scout: failed, connected or, with neither, connecting.
type report struct {
	addr    string
	at      time.Time
	failure *Error
	conn    *conn
	leader  *member
}

func newSearch(l *lane) *search {
	return &search{lane: l, previous: l.current.Load(), reports: make(chan report), scouts: make(map[string]report)}
}

// run returns an error if every node has rejected the client.
func (s *search) run() *Error {
	ctx, cancel := context.WithCancel(s.lane.ctx)
	defer cancel()
	if !s.backOff(ctx) {
		return nil
	}
	current := s.lane.connection()
	if current != nil {
		s.start(ctx, current.addr, current)
	}
	if current == nil || current.liveness.suspect.Load() {
		s.startNext(ctx)
	}
	hedge, timeout := time.NewTicker(hedgeAfter), time.After(searchTimeout)
	defer hedge.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-timeout:
			return nil
		case <-hedge.C:
			s.startNext(ctx)
		case r := <-s.reports:
			s.scouts[r.addr] = r
			if r.failure != nil {
				if rejection := s.failed(ctx); rejection != nil {
					return rejection
				}
			} else if r.conn != nil && s.consider(ctx, r) {
				return nil
			}
		}
	}
}

// backOff delays the search if connections keep breaking before they have served a call.
func (s *search) backOff(ctx context.Context) bool {
	if s.previous == nil || !s.previous.retired() {
		return true
	}
	if served, _ := s.previous.record(); served {
		s.lane.fruitless = 0
		return true
	}
	s.lane.fruitless++
	return sleep(ctx, backoff(s.lane.fruitless, reconnectBackoffMax))
}

// failed handles a scout's failure. It returns an error if every node has rejected the client.
func (s *search) failed(ctx context.Context) *Error {
	s.startNext(ctx)
	var rejection *Error
	var messages []string
	allRejected := true
	for _, addr := range slices.Sorted(maps.Keys(s.scouts)) {
		failure := s.scouts[addr].failure
		if failure != nil {
			messages = append(messages, failure.Message)
		}
		if failure == nil || failure.Code.retryable() {
			allRejected = false
		} else {
			rejection = failure
		}
	}
	if rejection != nil {
		s.lane.problem.Store(rejection)
	} else {
		s.lane.problem.Store(notDone(ErrUnavailable, "%s", strings.Join(messages, "; ")))
	}
	if allRejected {
		return rejection
	}
	return nil
}

// consider handles the report of a connected scout, and returns whether the search has succeeded.
func (s *search) consider(ctx context.Context, r report) bool {
	l, current := s.lane, s.lane.connection()
	if r.leader != nil {
		l.leaderNode.Store(r.leader.node)
	}
	switch {
	case current != nil && current != r.conn && current.node == r.conn.node:
		// Another address leads to the same node. Moving would only repeat the calls in flight.
		return false
	case r.leader == nil:
		s.startNext(ctx)
		s.lend(r.conn)
		return false
	case l.pinned:
	case r.leader.node == r.conn.node:
		l.client.endpoints.setLeader(r.addr)
		l.adopt(r.conn, false)
		return true
	case !s.isLeaderUnreachable(ctx, r):
		return false
	case l.bulk && s.hasJustLost(r.leader.node):
		// The leader has probably crashed, and a write relayed to it could get an unknown outcome.
		s.lend(r.conn)
		return false
	}
	// One follower is as good as another, so the lane moves only if its own is failing.
	if (r.conn == current) != s.isHealthy(current) {
		s.lend(r.conn)
		return false
	}
	l.adopt(r.conn, true)
	return true
}

// lend gives a connection to a lane that has none, while the search continues.
func (s *search) lend(conn *conn) {
	if s.lane.connection() == nil {
		s.lane.adopt(conn, s.lane.pinned)
	}
}

// isLeaderUnreachable starts a scout for the leader that a follower names, and judges its progress.
func (s *search) isLeaderUnreachable(ctx context.Context, r report) bool {
	if r.leader.addr == "" {
		return true
	}
	s.lane.client.endpoints.learn(*r.leader)
	s.start(ctx, r.leader.addr, nil)
	switch leader := s.scouts[r.leader.addr]; {
	case leader.failure != nil:
		return true
	case leader.conn != nil:
		// The address may be that of a load balancer.
		return leader.conn.node != r.leader.node
	case r.conn.relays.Load():
		return time.Since(leader.at) > relayPatience
	default:
		return time.Since(leader.at) > hedgeAfter+4*r.conn.roundTrip
	}
}

func (s *search) hasJustLost(node uint64) bool {
	if s.previous == nil || s.previous.node != node {
		return false
	}
	retiredAt := s.previous.retiredAt.Load()
	return retiredAt != nil && time.Since(*retiredAt) < failoverTime
}

func (s *search) isHealthy(current *conn) bool {
	if current == nil || current.liveness.suspect.Load() || s.scouts[current.addr].leader == nil {
		return false
	}
	_, refusals := current.record()
	return refusals < refusalsMax || !current.relays.Load()
}

// startNext starts a scout for the most promising address that has none.
func (s *search) startNext(ctx context.Context) {
	addrs := shuffled(s.lane.client.endpoints.configured)
	if !s.lane.pinned {
		addrs = s.lane.client.endpoints.forLeader()
	}
	for _, addr := range addrs {
		if s.start(ctx, addr, nil) {
			return
		}
	}
}

// start starts a scout, which may have a connection already, unless the address has one.
func (s *search) start(ctx context.Context, addr string, conn *conn) bool {
	if _, started := s.scouts[addr]; started || len(s.scouts) >= learnedMax+len(s.lane.client.endpoints.configured) {
		return false
	}
	s.scouts[addr] = report{addr: addr, at: time.Now(), conn: conn}
	go s.scout(ctx, addr, conn)
	return true
}

// scout reports on one address until the search ends. It runs in its own goroutine.
func (s *search) scout(ctx context.Context, addr string, conn *conn) {
	send := func(r report) {
		r.addr, r.at = addr, time.Now()
		select {
		case s.reports <- r:
		case <-ctx.Done():
		}
	}
	for failures := 1; ; failures++ {
		if conn == nil {
			if link, err := s.lane.client.dial(ctx, addr); err != nil {
				send(report{failure: err})
			} else {
				conn = newConn(s.lane, link)
				send(report{conn: conn, leader: link.leader})
				sleep(ctx, pollInterval)
			}
		}
		if conn != nil {
			s.poll(ctx, conn, send)
			conn = nil
			send(report{})
		}
		if !sleep(ctx, backoff(failures, reconnectBackoffMax)) {
			return
		}
	}
}

// poll reports a node's view of the leader until the connection or the search ends. It then closes
// the connection, unless the lane has adopted it.
func (s *search) poll(ctx context.Context, conn *conn, send func(report)) {
	for ctx.Err() == nil && !conn.retired() {
		if status, ok := s.lane.askStatus(ctx, conn); ok {
			send(report{conn: conn, leader: status.leader})
		}
		sleep(ctx, pollInterval)
	}
	if s.lane.current.Load() != conn {
		conn.retire()
	}
}
