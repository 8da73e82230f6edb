package holdfast

import (
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

// DefaultTTL is the time to live of a session without [SessionTTL].
const DefaultTTL = 10 * time.Second

// Session represents a live client to the cluster. It owns locks and ephemeral keys, makes its
// writes take effect exactly once, and survives reconnects and leader changes. It is safe for
// concurrent use, and is kept alive until it is closed.
//
// The client measures the TTL from the time at which it sent the last acknowledged keep-alive, so
// it gives the session up no later than the cluster does. A lost session never recovers.
type Session struct {
	KV

	id        uint64
	ttl       time.Duration
	sequences sequences
	// ctx ends when the session is lost or closed, with an *Error as its cause.
	ctx    context.Context
	cancel context.CancelCauseFunc
	// resumed is signaled after the machine was suspended.
	resumed chan struct{}
	// surplus is set while the session only waits for a lock, and the client has too many such
	// sessions to renew them with priority.
	surplus atomic.Bool
	// renewing is set while a surplus session has a keep-alive in flight.
	renewing atomic.Bool

	mu sync.Mutex
	// renewedAt is on the client's clock.
	renewedAt time.Duration
	expiry    *time.Timer
	closing   *task
}

// SessionState says whether a session can be relied on.
type SessionState uint8

const (
	// SessionLost means that the session has ended or may have ended. Stop the protected work.
	SessionLost SessionState = iota
	// SessionInJeopardy means that two thirds of the TTL have passed without a renewal.
	SessionInJeopardy
	// SessionSafe means that keep-alives are acknowledged.
	SessionSafe
)

// String returns "lost", "jeopardy" or "safe".
func (s SessionState) String() string {
	switch s {
	case SessionSafe:
		return "safe"
	case SessionInJeopardy:
		return "jeopardy"
	}
	return "lost"
}

// A SessionOption modifies a new session. It is also a [LockOption], for the session that
// [Client.Lock] opens.
type SessionOption func(*sessionOpenRequest)

// SessionTTL sets how long the session outlives its last keep-alive, from 1 s to 24 h.
func SessionTTL(ttl time.Duration) SessionOption { return func(r *sessionOpenRequest) { r.ttl = ttl } }

// SessionLabel describes the session to operators, in at most 255 bytes.
func SessionLabel(label string) SessionOption { return func(r *sessionOpenRequest) { r.label = label } }

// NewSession opens a session. The context limits only the opening.
func (c *Client) NewSession(ctx context.Context, options ...SessionOption) (*Session, error) {
	req := sessionOpenRequest{ttl: DefaultTTL, label: c.config.Name}
	for _, option := range options {
		option(&req)
	}
	rand.Read(req.nonce[:])
	ctx, cancel := c.withTimeout(ctx)
	defer cancel()

	c.keepAlives.warmUp()
	sent := c.now()
	opened, err := do(ctx, c.sessionCall(req), decodeSessionOpened)
	// Most of the TTL may have passed on slow disks. A keep-alive needs no disk, and restarts it.
	for err == nil && c.now()-sent > opened.ttl/2 {
		sent = c.now()
		op := c.sessionCall(numberRequest{wire.SessionKeepAlive, opened.id})
		op.lane = c.keepAlives
		_, err = do(ctx, op, decodeSessionAlive)
	}
	if err != nil {
		if opened.id != 0 || errors.Is(err, ErrOutcomeUnknown) {
			go c.closeUnwanted(req)
		}
		return nil, err
	}
	s := c.startSession(opened, sent)
	if c.open.Err() != nil {
		// Close may have missed the session.
		s.startClose()
		return nil, causeOf(c.open).with(Unknown)
	}
	return s, nil
}

func (c *Client) sessionCall(req request) operation {
	return operation{request: req, lane: c.control, scope: c.open, effect: idempotent}
}

// closeUnwanted closes the session that an abandoned request may have opened. The same nonce gives
// the same session. After a failure, the session expires instead.
func (c *Client) closeUnwanted(req sessionOpenRequest) {
	ctx, cancel := context.WithTimeout(context.Background(), req.ttl)
	defer cancel()
	if opened, err := do(ctx, c.sessionCall(req), decodeSessionOpened); err == nil {
		_, _ = do(ctx, c.sessionCall(numberRequest{wire.SessionClose, opened.id}), decodeSessionClosed)
	}
}

func (c *Client) startSession(opened sessionOpened, sent time.Duration) *Session {
	s := &Session{id: opened.id, ttl: opened.ttl, renewedAt: sent, resumed: make(chan struct{}, 1)}
	s.KV = KV{client: c, session: s}
	s.sequences.init()
	s.ctx, s.cancel = context.WithCancelCause(c.open)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expiry = time.AfterFunc(sent+s.ttl-c.now(), s.checkExpiry)
	c.register(s)
	go s.keepAlive()
	return s
}

// ID returns the session's ID in the cluster.
func (s *Session) ID() uint64 { return s.id }

// TTL returns the session's time to live.
func (s *Session) TTL() time.Duration { return s.ttl }

// State returns the current state. It follows from the clock, so it is correct at once after the
// process was stopped or the machine was suspended.
func (s *Session) State() SessionState {
	switch age, alive := s.age(); {
	case !alive:
		return SessionLost
	case age >= s.ttl/3*2:
		return SessionInJeopardy
	}
	return SessionSafe
}

// Context returns a context that ends as soon as the session may be lost, or when it is closed.
// [context.Cause] gives the reason.
func (s *Session) Context() context.Context { return sessionContext{s.ctx, s} }

// Close ends the session, which releases its locks and deletes its ephemeral keys. A lost session
// must be closed too, because it can still exist in the cluster.
//
// If ctx ends first, the client continues in the background for up to one TTL.
func (s *Session) Close(ctx context.Context) error {
	return s.client.await(ctx, s.startClose(), "the session to close")
}

func (s *Session) startClose() *task {
	s.mu.Lock()
	defer s.mu.Unlock()
	// The locks' contexts must end before another client can get the locks.
	s.cancel(notDone(ErrSessionExpired, "the session is closed"))
	s.expiry.Stop()
	if s.closing != nil && (!s.closing.finished() || s.closing.err == nil) {
		return s.closing
	}
	c := s.client
	op := c.sessionCall(numberRequest{wire.SessionClose, s.id})
	op.lane, op.scope, op.urgent = c.cleanupLane(), c.life, true
	s.closing = startTask(func() error {
		defer c.forget(s)
		ctx, cancel := context.WithTimeout(context.Background(), max(s.ttl, c.timeout))
		defer cancel()
		_, err := do(ctx, op, decodeSessionClosed)
		return err
	})
	return s.closing
}

// keepAlive sends a keep-alive when a third of the TTL has passed. While none is acknowledged, it
// sends more, because each reply is good only for one TTL from its own request. Every second one
// uses the control lane, in case a node at its connection limit refuses the other lane.
//
// A surplus session has one keep-alive at a time, on the control lane, where it delays no holder.
func (s *Session) keepAlive() {
	lanes := [...]*lane{s.client.keepAlives, s.client.control}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for unanswered, resendAt := 0, time.Duration(0); ; {
		age, alive := s.age()
		if !alive {
			s.expiry.Stop()
			return
		}
		now := s.client.now()
		if age < s.ttl/3 {
			unanswered, resendAt = 0, now+s.ttl/3-age
		} else if now >= resendAt {
			if !s.surplus.Load() {
				go s.renew(lanes[unanswered%len(lanes)])
			} else if !s.renewing.Swap(true) {
				go func() {
					defer s.renewing.Store(false)
					s.renew(s.client.control)
				}()
			}
			unanswered, resendAt = unanswered+1, now+s.ttl/9
		}
		timer.Reset(resendAt - now)
		select {
		case <-timer.C:
		case <-s.resumed:
		case <-s.ctx.Done():
		}
	}
}

// renew sends one keep-alive.
func (s *Session) renew(l *lane) {
	ctx, cancel := context.WithTimeout(context.Background(), s.ttl)
	defer cancel()
	op := operation{request: numberRequest{wire.SessionKeepAlive, s.id}, lane: l, scope: s.ctx, urgent: true}
	sent := s.client.now()
	if _, err := do(ctx, op, decodeSessionAlive); err == nil {
		s.renewed(sent)
	} else if errors.Is(err, ErrSessionLost) {
		s.end(notDone(ErrSessionExpired, "the session has ended in the cluster"))
	}
}

// renewed records the acknowledgement of a keep-alive, unless it is too late.
func (s *Session) renewed(sent time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, alive := s.ageLocked(); alive {
		s.renewedAt = max(s.renewedAt, sent)
	}
}

// checkExpiry ends the session if its TTL has passed, and otherwise runs again at that time.
func (s *Session) checkExpiry() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if age, alive := s.ageLocked(); alive {
		s.expiry.Reset(s.ttl - age)
	}
}

// age returns the time since the last renewal. It ends the session if that has reached the TTL.
func (s *Session) age() (age time.Duration, alive bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ageLocked()
}

func (s *Session) ageLocked() (age time.Duration, alive bool) {
	if age = s.client.now() - s.renewedAt; age >= s.ttl && s.ctx.Err() == nil {
		s.endLocked(notDone(ErrSessionExpired, "the session is lost: no keep-alive was acknowledged within its TTL of %v", s.ttl))
	}
	return age, s.ctx.Err() == nil
}

// end marks the session as lost. It is not closed, because that would cancel its lock delays.
func (s *Session) end(cause *Error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endLocked(cause)
}

func (s *Session) endLocked(cause *Error) {
	if s.ctx.Err() == nil {
		s.cancel(cause)
		s.client.forget(s)
		// A log handler may be slow, or may ask for the session's state.
		go s.client.config.Logger.Warn("session lost", "session", s.id, "reason", cause.Message)
	}
}

// sessionContext is the context of a session or of one of its locks. Err checks the clock first, so
// that it does not depend on a timer that a stall or a suspension may have delayed.
type sessionContext struct {
	context.Context
	session *Session
}

func (c sessionContext) Done() <-chan struct{} {
	c.session.age()
	return c.Context.Done()
}

func (c sessionContext) Err() error {
	c.session.age()
	return c.Context.Err()
}
