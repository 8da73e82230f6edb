package holdfast

// This file follows the scheme of docs/reference/protocol.md, section 6, so that candidates in any
// language can share an election.

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"iter"
	"sync"
)

func electionKey(name string) string { return "elections/" + name }

// Leadership is a won election: a lock, and an ephemeral key in which the leader publishes a value.
// It is safe for concurrent use.
type Leadership struct {
	lock *Lock

	mu sync.Mutex
	// last is the latest change to the key. Each change waits for the reply to the previous one,
	// because an abandoned request could take effect later.
	last      *task
	resigning *task
	// revision is that of the last proclamation. Only the running change uses it.
	revision uint64
}

// Campaign waits until this candidate leads the election, and publishes value, such as its address.
// Candidates lead in arrival order. The context limits only the wait, as for [Session.Lock].
func (s *Session) Campaign(ctx context.Context, election string, value []byte) (*Leadership, error) {
	lock, err := s.Lock(ctx, election)
	if err != nil {
		return nil, err
	}
	// A resignation needs a sequence number for its deletion, besides the one for the release.
	s.sequences.addLocks(1)
	l := &Leadership{lock: lock}
	if err := l.Proclaim(ctx, value); err != nil {
		l.startResign()
		return nil, err
	}
	return l, nil
}

// Token returns the fencing token of this term. See [Lock.Token].
func (l *Leadership) Token() uint64 { return l.lock.Token() }

// Held returns the condition that this term continues. See [Lock.Held].
func (l *Leadership) Held() Cond { return l.lock.Held() }

// Context returns a context that ends as soon as the leadership may be lost, or when Resign begins.
func (l *Leadership) Context() context.Context { return l.lock.Context() }

// Proclaim replaces the published value. It fails with [ErrNotHolder] or [ErrSessionLost] if the
// leadership is lost.
func (l *Leadership) Proclaim(ctx context.Context, value []byte) error {
	s := l.lock.session
	ctx, cancel := s.client.withTimeout(ctx)
	defer cancel()
	put := OpPut(electionKey(l.lock.name), bytes.Clone(value), Ephemeral(s))
	l.mu.Lock()
	t := l.enqueue(func() error { return l.proclaim(ctx, put) })
	l.mu.Unlock()
	return s.client.await(ctx, t, "the proclamation")
}

// proclaim stops waiting for a sequence number when Resign begins, because that number may become
// free only after the release.
func (l *Leadership) proclaim(ctx context.Context, put Op) error {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.lock.ctx, cancel)()
	op := l.lock.session.controlCall(txnRequest{Require(l.Held()), put}, shareAcquire)
	op.detached = true
	result, err := do(waiting, op, decodeTxnDone)
	l.revision = max(l.revision, result.Revision)
	if errors.Is(err, ErrCanceled) && ctx.Err() == nil {
		return notDone(ErrNotHolder, "the leader has resigned")
	}
	return err
}

// Resign deletes the published value, and lets the next candidate lead. Like [Lock.Release], it
// continues in the background if ctx ends. If the deletion fails, Resign still releases the lock,
// and returns that error.
func (l *Leadership) Resign(ctx context.Context) error {
	return l.lock.session.client.await(ctx, l.startResign(), "the resignation")
}

func (l *Leadership) startResign() *task {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.resigning == nil {
		l.lock.session.checkExpiry()
		l.lock.cancel(closedError("the leader has resigned"))
		l.resigning = l.enqueue(l.resign)
	}
	return l.resigning
}

// resign releases the lock even if the deletion fails, because only the lock blocks the election.
func (l *Leadership) resign() error {
	s, key := l.lock.session, Key(electionKey(l.lock.name))
	op := s.controlCall(txnRequest{Require(l.Held()), OpDelete(key)}, shareRelease)
	op.outlasts = loginGap
	_, err := do(context.Background(), op, decodeTxnDone)
	if errors.Is(err, ErrNotHolder) {
		// The lock was revoked. This condition needs the permission to read the key, which a
		// candidate may lack. It also makes the request idempotent without a sequence number.
		op = s.client.sessionCall(txnRequest{Require(ModRevision(key, Equal, l.revision)), OpDelete(key)})
		_, _ = do(context.Background(), op, decodeTxnDone)
	}
	s.sequences.addLocks(-1)
	release := l.lock.startRelease()
	<-release.done
	return cmp.Or(err, release.err)
}

// enqueue runs a change after all earlier ones. It requires the mutex.
func (l *Leadership) enqueue(change func() error) *task {
	previous := l.last
	l.last = startTask(func() error {
		if previous != nil {
			<-previous.done
		}
		return change()
	})
	return l.last
}

// Leader is the leader of an election, as an observer sees it.
type Leader struct {
	Value   []byte
	Session uint64
	// Revision is that of the proclamation.
	Revision uint64
}

// Observe yields the current leader of an election, and then each change. It yields nil while there
// is no leader. Only an error ends the sequence, as for [Watcher.Events].
func (c *Client) Observe(ctx context.Context, election string) iter.Seq2[*Leader, error] {
	return func(yield func(*Leader, error) bool) {
		err := c.observe(ctx, election, yield)
		for errors.Is(err, ErrCompacted) {
			err = c.observe(ctx, election, yield)
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

// observe returns nil if yield stops it.
func (c *Client) observe(ctx context.Context, election string, yield func(*Leader, error) bool) error {
	watcher := c.Mirror(Key(electionKey(election)))
	defer watcher.Close()
	for {
		events, err := watcher.Next(ctx)
		if err != nil {
			return err
		}
		// Only the first batch of a mirror can be empty.
		if len(events) == 0 && !yield(nil, nil) {
			return nil
		}
		for _, event := range events {
			var leader *Leader
			if item := event.Item; item != nil && item.Session != 0 {
				leader = &Leader{Value: item.Value, Session: item.Session, Revision: event.Revision}
			}
			if !yield(leader, nil) {
				return nil
			}
		}
	}
}
