package holdfast

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

func answerTxn(r fakeRequest) {
	r.send(wire.TransactionDone, func(e *wire.Encoder) { e.Uint64(12); e.Len(0) })
}

// leadWithFullWindow wins elections, and then fills the session's window behind a waiting acquire.
func leadWithFullWindow(t *testing.T, n *fakeNode, elections int) (terms []*Leadership) {
	n.handle(wire.Transaction, answerTxn)
	session := must(n.client.NewSession(t.Context()))
	for i := range elections {
		terms = append(terms, must(session.Campaign(t.Context(), fmt.Sprint(i), nil)))
	}
	n.handle(wire.LockClaim, nil)
	go session.Lock(t.Context(), "contended")
	synctest.Wait()
	for session.sequences.hasRoom(shareAcquire) {
		sequence, _ := session.sequences.take(shareAcquire)
		session.sequences.complete(sequence)
	}
	return terms
}

// Resign queued behind a proclamation that waited for a sequence number without any limit.
func TestResignDoesNotWaitForAnUnsentProclamation(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		term := leadWithFullWindow(t, n, 1)[0]
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := term.Proclaim(ctx, nil); err == nil {
			t.Fatal("the window is not full")
		}
		waiting := make(chan error, 1)
		go func() { waiting <- term.Proclaim(t.Context(), nil) }()
		synctest.Wait()
		if err := term.Resign(t.Context()); err != nil {
			t.Error(err)
		}
		wantError(t, <-waiting, ErrNotHolder, NotDone)
	})
}

// The window kept one sequence number for each leadership, but a resignation needs two.
func TestEveryLeaderCanResignWhileTheWindowIsFull(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		const elections = 100
		terms := leadWithFullWindow(t, n, elections)
		var group sync.WaitGroup
		for _, term := range terms {
			group.Go(func() { _ = term.Resign(t.Context()) })
		}
		if group.Wait(); n.count(wire.LockRelease) != elections {
			t.Errorf("%d of %d locks were released", n.count(wire.LockRelease), elections)
		}
	})
}

// Resign retried the deletion of the key without end, so the session kept the lock.
func TestResignReleasesTheLockAlthoughTheDeletionFails(t *testing.T) {
	for _, code := range []Code{ErrPermissionDenied, ErrResourceExhausted, ErrInternal} {
		withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
			n.handle(wire.Transaction, inTurn(answerTxn, refuseWith(code, 0)))
			term := must(must(n.client.NewSession(t.Context())).Campaign(t.Context(), "chief", nil))
			if wantError(t, term.Resign(t.Context()), code, NotDone); n.count(wire.LockRelease) != 1 {
				t.Errorf("%v: %d releases were sent", code, n.count(wire.LockRelease))
			}
		})
	}
}

// A release retried a final error without end, and its caller got a timeout.
func TestReleaseReportsAFinalError(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.LockRelease, inTurn(refuseWith(ErrUnauthenticated, 0), refuseWith(ErrPermissionDenied, 0)))
		wantError(t, must(n.client.Lock(t.Context(), "lock")).Release(t.Context()), ErrPermissionDenied, NotDone)
	})
}
