package holdfast

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

func TestLockContextEndsOneTTLAfterTheLastKeepAliveWasSent(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		answerAfter := func(d time.Duration) func(fakeRequest) {
			return func(r fakeRequest) { time.AfterFunc(d, func() { r.reply(wire.SessionAlive, millis(fakeTTL)) }) }
		}
		n.handle(wire.SessionKeepAlive, inTurn(answerAfter(time.Second), answerAfter(fakeTTL)))
		start, lock := time.Now(), must(n.client.Lock(t.Context(), "lock"))
		child, cancel := context.WithCancel(lock.Context())
		defer cancel()
		time.Sleep(fakeTTL + time.Millisecond)
		if state := lock.Session().State(); state != SessionInJeopardy {
			t.Errorf("the session's state is %v", state)
		}
		if <-child.Done(); time.Since(start) != fakeTTL/3+fakeTTL {
			t.Errorf("the context ended after %v", time.Since(start))
		}
		wantError(t, context.Cause(lock.Context()), ErrSessionLost, NotDone)

		time.Sleep(fakeTTL)
		if lock.Session().State() != SessionLost || n.count(wire.SessionClose) > 0 {
			t.Error("a late reply has revived the session, or the client has canceled its lock delay")
		}
		wantError(t, lock.Release(t.Context()), ErrSessionLost, NotDone)
	})
}

func TestSuspensionCountsTowardTheTTL(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		polled, awaited := must(n.client.Lock(t.Context(), "a")).Context(), must(n.client.Lock(t.Context(), "b")).Context().Done()
		n.suspend(fakeTTL - time.Second)
		if time.Sleep(2 * time.Second); polled.Err() != nil {
			t.Fatal("the session was not renewed at once after a short suspension")
		}
		if n.suspend(fakeTTL); polled.Err() == nil {
			t.Error("the lock looks held after a long suspension")
		}
		start := time.Now()
		if <-awaited; time.Since(start) > 100*time.Millisecond {
			t.Errorf("Done was closed after %v", time.Since(start))
		}
	})
}

func TestSessionOutlivesABacklogOfItsOwnWrites(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		lock := must(n.client.Lock(t.Context(), "lock"))
		// The node stops reading from each connection on which a write arrives.
		resume := make(chan struct{})
		n.handle(wire.Put, func(fakeRequest) { <-resume })
		var group sync.WaitGroup
		for range 1500 {
			group.Go(func() { _, _ = lock.Session().Put(t.Context(), "key", make([]byte, 1000)) })
			group.Go(func() { _, _ = n.client.Put(t.Context(), "key", make([]byte, 1000)) })
		}
		time.Sleep(2 * busyTick)
		for range 6 {
			time.Sleep(fakeTTL / 3)
			if age, _ := lock.session.age(); age > 2*busyTick {
				t.Errorf("the last acknowledged keep-alive is %v old", age)
			}
		}
		close(resume)
		time.Sleep(time.Second)
		start := time.Now()
		if err := lock.Release(t.Context()); err != nil || time.Since(start) > 0 {
			t.Errorf("the release took %v: %v", time.Since(start), err)
		}
		group.Wait()
	})
}

// The keep-alives of all waiters went before that of the holder, and tripled when they were late.
func TestWaitersDoNotCostTheHolderItsLock(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		lock := must(n.client.Lock(t.Context(), "lock"))
		n.handle(wire.LockClaim, nil)
		// Each connection serves 100 keep-alives per second, and the waiters need 400.
		var busyUntil sync.Map
		n.handle(wire.SessionKeepAlive, func(r fakeRequest) {
			previous, _ := busyUntil.LoadOrStore(r.conn, time.Now())
			delay := max(time.Until(previous.(time.Time)), 0) + 10*time.Millisecond
			busyUntil.Store(r.conn, time.Now().Add(delay))
			time.AfterFunc(delay, func() { r.reply(wire.SessionAlive, millis(fakeTTL)) })
		})
		for range 1200 {
			go n.client.Lock(t.Context(), "lock")
		}
		for range 20 {
			if time.Sleep(time.Second); lock.Session().State() != SessionSafe {
				t.Fatalf("the holder's state is %v", lock.Session().State())
			}
		}
	})
}

func TestKeepAlivesUseTheControlConnectionIfTheNodeAcceptsNoOther(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.client.control.warmUp()
		synctest.Wait()
		n.handle(wire.Hello, refuseWith(ErrTooManyRequests, 0))
		session := must(n.client.NewSession(t.Context()))
		if time.Sleep(3 * fakeTTL); session.State() != SessionSafe {
			t.Errorf("the session's state is %v", session.State())
		}
	})
}

func TestSessionSurvivesRepliesThatTakeMostOfItsTTL(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.SessionKeepAlive, func(r fakeRequest) {
			time.AfterFunc(fakeTTL*6/10, func() { r.reply(wire.SessionAlive, millis(fakeTTL)) })
		})
		session := must(n.client.NewSession(t.Context()))
		if time.Sleep(5 * fakeTTL); session.State() == SessionLost {
			t.Error(context.Cause(session.Context()))
		}
	})
}

func TestSlowOpenDoesNotUseUpTheTTL(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.SessionOpen, func(r fakeRequest) {
			time.AfterFunc(2*fakeTTL, func() { r.reply(wire.SessionOpened, 5, 1, millis(fakeTTL)) })
		})
		if state := must(n.client.NewSession(t.Context())).State(); state != SessionSafe {
			t.Errorf("the session's state is %v", state)
		}
	})
}

func TestGrantAfterACancellationIsReleasedDespiteErrors(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		session := must(n.client.NewSession(t.Context()))
		ctx, cancel := context.WithCancel(t.Context())
		withdrawn := func(r fakeRequest) {
			if sequence, wait := binary.LittleEndian.Uint64(r.body[8:]), binary.LittleEndian.Uint64(r.body[len(r.body)-8:]); sequence != 1 || wait != 1 {
				t.Errorf("the withdrawal has the sequence %d and a wait of %d ms", sequence, wait)
			}
			r.reply(wire.LockGranted, 41)
		}
		full := refuseWith(ErrResourceExhausted, 0)
		n.handle(wire.LockClaim, inTurn(func(fakeRequest) { cancel() }, full, withdrawn))
		n.handle(wire.LockRelease, inTurn(full, func(r fakeRequest) { r.reply(wire.LockReleased) }))
		_, err := session.Lock(ctx, "lock")
		wantError(t, err, context.Canceled, Unknown)
		if time.Sleep(time.Minute); n.count(wire.LockRelease) != 2 || session.sequences.lowest.Load() != 3 {
			t.Errorf("%d releases were sent, and the lowest sequence is %d", n.count(wire.LockRelease), session.sequences.lowest.Load())
		}
	})
}

func TestLockContextEndsBeforeOthersCanGetTheLock(t *testing.T) {
	for kind, end := range map[wire.Kind]func(*Lock, context.Context) error{
		wire.LockRelease:  (*Lock).Release,
		wire.SessionClose: func(l *Lock, ctx context.Context) error { return l.Session().Close(ctx) },
	} {
		withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
			lock, seen := must(n.client.Lock(t.Context(), "lock")), make(chan error, 1)
			n.handle(kind, inTurn(func(fakeRequest) { seen <- lock.Context().Err() }, func(fakeRequest) {}))
			ended, cancel := context.WithCancel(t.Context())
			cancel()
			if wantError(t, end(lock, ended), context.Canceled, Unknown); <-seen == nil {
				t.Errorf("the request of kind %#x was sent first", kind)
			}
		})
	}
}

func TestEveryLockHasASequenceNumberForItsRelease(t *testing.T) {
	var s sequences
	s.init()
	var acquires []uint64
	for range 2 * sequenceWindow {
		s.addLocks(1)
		if sequence, ticket := s.take(shareAcquire); ticket == nil {
			acquires = append(acquires, sequence)
		}
	}
	// The cluster grants the oldest request last, so that the window does not move.
	for i := len(acquires) - 1; i > 0; i-- {
		s.complete(acquires[i])
		release, ticket := s.take(shareRelease)
		if ticket != nil || release-s.lowest.Load() >= sequenceWindow {
			t.Fatalf("no number is free with %d of %d acquires left", i, len(acquires))
		}
		s.complete(release)
		s.addLocks(-1)
	}
}

// A release took the control connection before the writers that it had canceled woke up.
func TestReleaseFollowsTheWritesThatItCancels(t *testing.T) {
	for name, end := range map[string]func(*Lock) error{
		"release":       func(l *Lock) error { return l.Release(context.Background()) },
		"session close": func(l *Lock) error { return l.Session().Close(context.Background()) },
		"client close":  func(l *Lock) error { return l.session.client.Close() },
	} {
		withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
			lock, conns := must(n.client.Lock(t.Context(), "lock")), make(chan net.Conn, 3)
			n.handle(wire.Put, func(r fakeRequest) { conns <- r.conn })
			n.handle(wire.LockRelease, func(r fakeRequest) { conns <- r.conn; r.reply(wire.LockReleased) })
			n.handle(wire.SessionClose, func(r fakeRequest) {
				conns <- r.conn
				r.send(wire.SessionClosed, func(e *wire.Encoder) { e.Bool(true) })
			})
			go n.client.Put(lock.Context(), "key", nil)
			written := <-conns
			synctest.Wait()
			if err := end(lock); err != nil || <-conns != written {
				t.Errorf("the %s has overtaken the write: %v", name, err)
			}
		})
	}
}

// A queued write was sent after its context had ended, if its goroutine had not woken yet.
func TestCanceledWriteDoesNotLeaveTheQueue(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.client.data.warmUp()
		synctest.Wait()
		conn, result := n.client.data.connection(), make(chan error)
		conn.pause(time.Second)
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			_, err := n.client.Put(ctx, "key", nil)
			result <- err
		}()
		synctest.Wait()
		conn.mu.Lock()
		cancel()
		conn.paused = false
		conn.dispatch(time.Now())
		conn.mu.Unlock()
		wantError(t, <-result, context.Canceled, NotDone)
	})
}

// The error matched only context.Canceled, so a test for ErrSessionLost missed the loss.
func TestCallWithTheContextOfALostLockReportsTheLoss(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.SessionKeepAlive, nil)
		lock := must(n.client.Lock(t.Context(), "lock"))
		for _, certainty := range []Certainty{Unknown, NotDone} {
			_, err := n.client.Put(lock.Context(), "key", nil)
			wantError(t, err, ErrSessionLost, certainty)
			wantError(t, err, context.Canceled, certainty)
		}
	})
}

var _ = []io.Closer{(*Client)(nil), (*Watcher)(nil)}
