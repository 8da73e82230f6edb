package holdfast

import (
	"context"
	"errors"
	"sync"
	"time"
)

// lockReplyGrace is how long after the end of its wait an acquire may take to get its reply.
const lockReplyGrace = 5 * time.Second

// priorityWaitersMax limits the waiters whose keep-alives compete with those of lock holders.
const priorityWaitersMax = 128

// The modes of a lock. A higher number is the permits of a semaphore.
const modeExclusive, modeShared = 0, 1

// Lock is a granted lock. It is held until it is released or its session ends, and is not
// reentrant. It is safe for concurrent use.
type Lock struct {
	session *Session
	// ownsSession is set if the session exists only for this lock.
	ownsSession bool
	name        string
	token       uint64
	ctx         context.Context
	cancel      context.CancelCauseFunc

	once      sync.Once
	releasing *task
}

// A LockOption modifies the acquisition of a lock.
type LockOption interface{ applyToLock(*lockOptions) }

type lockOptions struct {
	claim   claimRequest
	session []SessionOption
	invalid *Error
}

type lockOption func(*lockOptions)

func (o lockOption) applyToLock(l *lockOptions)    { o(l) }
func (o SessionOption) applyToLock(l *lockOptions) { l.session = append(l.session, o) }

// MaxWait fails the acquisition with [ErrLockUnavailable] unless the lock is free within d. With 0,
// it does not wait at all. If the cluster does not respond, the error is [ErrTimeout] instead.
func MaxWait(d time.Duration) LockOption {
	return lockOption(func(o *lockOptions) { o.claim.try, o.claim.until = d <= 0, time.Now().Add(d) })
}

// Shared acquires the read side of a read-write lock. A waiting exclusive request blocks later
// shared ones.
func Shared() LockOption { return lockOption(func(o *lockOptions) { o.claim.mode = modeShared }) }

// Semaphore acquires one of 1 to 100,000 permits. All users of the lock must give the same number.
func Semaphore(permits int) LockOption {
	return lockOption(func(o *lockOptions) {
		switch {
		case permits < 1:
			o.invalid = notDone(ErrBadRequest, "a semaphore needs at least 1 permit, not %d", permits)
		case permits == 1:
			o.claim.mode = modeExclusive
		default:
			o.claim.mode = saturate(uint64(permits))
		}
	})
}

// Together atomically acquires up to 99 more locks, with the same token.
func Together(names ...string) LockOption {
	return lockOption(func(o *lockOptions) { o.claim.names = append(o.claim.names, names...) })
}

// LockDelay keeps the lock unavailable for up to 1 h after its session has expired, which gives the
// holder time to stop.
func LockDelay(d time.Duration) LockOption {
	return lockOption(func(o *lockOptions) { o.claim.delay = d })
}

func newLockOptions(name string, options []LockOption) lockOptions {
	o := lockOptions{claim: claimRequest{names: []string{name}}}
	for _, option := range options {
		option.applyToLock(&o)
	}
	return o
}

// limit returns the context for all requests of the acquisition.
func (o *lockOptions) limit(ctx context.Context, c *Client) (context.Context, context.CancelFunc) {
	switch {
	case o.claim.try:
		return c.withTimeout(ctx)
	case o.claim.until.IsZero():
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, o.claim.until.Add(min(c.timeout, lockReplyGrace)))
}

// Lock acquires a lock in a session of its own, which ends with the lock. Waiters get the lock in
// arrival order. If the session is lost during the wait, Lock queues again in a new one.
//
// The context limits only the wait. When it ends, the client leaves the queue in the background,
// and releases the lock if it was granted meanwhile.
func (c *Client) Lock(ctx context.Context, name string, options ...LockOption) (*Lock, error) {
	o := newLockOptions(name, options)
	if o.invalid != nil {
		return nil, o.invalid
	}
	ctx, cancel := o.limit(ctx, c)
	defer cancel()
	surplus := c.waiters.Add(1) > priorityWaitersMax
	defer c.waiters.Add(-1)
	s, err := c.NewSession(ctx, o.session...)
	for err == nil {
		var lock *Lock
		s.surplus.Store(surplus)
		if lock, err = s.acquire(ctx, o.claim); err == nil {
			s.surplus.Store(false)
			lock.ownsSession = true
			return lock, nil
		}
		if s.startClose(); !errors.Is(err, ErrSessionLost) || o.claim.try {
			break
		}
		// The outage that has cost the session may outlast the default timeout.
		for s, err = c.NewSession(ctx, o.session...); errors.Is(err, ErrTimeout) && sleep(ctx, backoffMin); {
			s, err = c.NewSession(ctx, o.session...)
		}
	}
	return nil, err
}

// TryLock is [Client.Lock] with MaxWait(0).
func (c *Client) TryLock(ctx context.Context, name string, options ...LockOption) (*Lock, error) {
	return c.Lock(ctx, name, append([]LockOption{MaxWait(0)}, options...)...)
}

// Lock is like [Client.Lock], but uses this session, and so does not accept a [SessionOption].
//
// While a request waits for a lock, its session can send only about 950 further writes. Prefer
// Client.Lock for long waits and for many waiters.
func (s *Session) Lock(ctx context.Context, name string, options ...LockOption) (*Lock, error) {
	o := newLockOptions(name, options)
	if len(o.session) > 0 {
		return nil, notDone(ErrBadRequest, "a session option cannot change a session that is open")
	}
	if o.invalid != nil {
		return nil, o.invalid
	}
	ctx, cancel := o.limit(ctx, s.client)
	defer cancel()
	return s.acquire(ctx, o.claim)
}

// TryLock is [Session.Lock] with MaxWait(0).
func (s *Session) TryLock(ctx context.Context, name string, options ...LockOption) (*Lock, error) {
	return s.Lock(ctx, name, append([]LockOption{MaxWait(0)}, options...)...)
}

func (s *Session) acquire(ctx context.Context, claim claimRequest) (*Lock, error) {
	op := s.controlCall(claim, shareAcquire)
	if op.waits = !claim.try; op.waits {
		op.lane = s.client.lockWaits.take()
	}
	// leave runs when the request can no longer be queued or granted.
	leave := func(holds bool) {
		if op.waits {
			s.client.lockWaits.put(op.lane)
		}
		if !holds {
			s.sequences.addLocks(-1)
		}
	}
	orphaned := false
	op.orphaned = func(sequence uint64) {
		orphaned = true
		go func() { leave(s.withdraw(op.lane, claim, sequence)) }()
	}
	s.sequences.addLocks(1)
	result, err := do(ctx, op, decodeGrant)
	if !orphaned {
		leave(result.granted)
	}
	switch {
	case err != nil:
		return nil, err
	case !result.granted:
		return nil, notDone(ErrLockUnavailable, "the lock %q is held by others", claim.names[0])
	case s.State() == SessionLost:
		return nil, causeOf(s.ctx).with(Unknown)
	}
	return s.newLock(claim.names[0], result.token), nil
}

// withdraw resends an abandoned acquire with the shortest wait, on the same lane, so that it
// follows the original. If the lock was granted, withdraw starts its release and returns true.
func (s *Session) withdraw(l *lane, claim claimRequest, sequence uint64) bool {
	claim.until = time.Now()
	op := s.controlCall(claim, shareAcquire)
	op.lane, op.sequence, op.urgent, op.outlasts = l, sequence, true, loginGapOrShortage
	result, _ := do(context.Background(), op, decodeGrant)
	if result.granted {
		s.newLock(claim.names[0], result.token).startRelease()
	}
	return result.granted
}

// controlCall returns the operation for a request of a lock or an election. It has no timeout.
func (s *Session) controlCall(req request, sh share) operation {
	op := s.write(req)
	op.lane, op.share, op.unlimited = s.client.control, sh, true
	return op
}

func (s *Session) newLock(name string, token uint64) *Lock {
	l := &Lock{session: s, name: name, token: token}
	l.ctx, l.cancel = context.WithCancelCause(s.ctx)
	return l
}

// Name returns the name of the lock, or of the first of several.
func (l *Lock) Name() string { return l.name }

// Token returns the fencing token, which is higher than that of every earlier grant of any lock.
// Send it to an external resource, which should reject tokens below the highest that it has seen.
func (l *Lock) Token() uint64 { return l.token }

// Held returns the condition that this grant still holds the lock. [Require] it in each
// transaction that the lock protects.
func (l *Lock) Held() Cond { return Holds(l.name, l.token) }

// Session returns the session that holds the lock.
func (l *Lock) Session() *Session { return l.session }

// Context returns a context that ends as soon as the lock may be lost with its session, or when its
// release begins. [context.Cause] gives the reason. The cluster does not report a forced release
// with [Client.RevokeLock], which only fencing detects.
func (l *Lock) Context() context.Context { return sessionContext{l.ctx, l.session} }

// Release releases the lock. It fails with [ErrSessionLost] or [ErrNotHolder] if the lock was lost
// before. If ctx has ended or ends first, the release continues in the background. Further calls
// wait for the same release.
func (l *Lock) Release(ctx context.Context) error {
	return l.session.client.await(ctx, l.startRelease(), "the release of a lock")
}

func (l *Lock) startRelease() *task {
	l.once.Do(func() {
		s := l.session
		s.checkExpiry()
		l.cancel(closedError("the lock is released"))
		op := s.controlCall(releaseRequest{l.name, l.token}, shareRelease)
		op.lane, op.urgent, op.outlasts = s.client.cleanupLane(), true, loginGapOrShortage
		l.releasing = startTask(func() error {
			_, err := do(context.Background(), op, decodeLockReleased)
			if s.sequences.addLocks(-1); l.ownsSession {
				s.startClose()
			}
			return err
		})
	})
	return l.releasing
}

// LockState describes a lock at one revision.
type LockState struct {
	Revision uint64
	// If the lock is Held, Session and Token are those of the holder with the lowest token.
	Held           bool
	Session, Token uint64
	Waiters        int
}

// LockState returns the holder of a lock and the number of waiters.
func (c *Client) LockState(ctx context.Context, name string) (LockState, error) {
	op := c.read(lockQueryRequest{name})
	op.largeReply = false
	return do(ctx, op, decodeLockState)
}

// RevokeLock releases a lock that any session holds with this token. The holder is not notified.
func (c *Client) RevokeLock(ctx context.Context, name string, token uint64) error {
	op := c.write(releaseRequest{name, token})
	op.lane = c.control
	_, err := do(ctx, op, decodeLockReleased)
	return err
}
