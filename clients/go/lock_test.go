package holdfast_test

import (
	"errors"
	"iter"
	"sync"
	"testing"

	"holdfast.invalid/holdfast"
)

func TestMoreWaitersThanSequenceNumbersTakeTurns(t *testing.T) {
	ctx, client, p := setUp(t)
	session := must(client.NewSession(ctx, longTTL))
	var (
		group sync.WaitGroup
		mu    sync.Mutex
		last  uint64
	)
	for range 1100 {
		group.Go(func() {
			lock := must(session.Lock(ctx, p))
			if !mu.TryLock() || lock.Token() <= last {
				panic("two holders, or a token that has not risen")
			}
			last = lock.Token()
			mu.Unlock()
			check(lock.Release(ctx))
		})
	}
	group.Wait()
}

func TestSemaphoreOfOnePermitIsExclusive(t *testing.T) {
	ctx, client, p := setUp(t)
	lock := must(client.Lock(ctx, p, holdfast.Semaphore(1), longTTL))
	_, err := client.TryLock(ctx, p, holdfast.Semaphore(1), longTTL)
	fails(t, err, holdfast.ErrLockUnavailable)
	equal(t, errors.Is(err, holdfast.ErrConditionFailed), false)
	_, err = lock.Session().Lock(ctx, p, longTTL)
	fails(t, err, holdfast.ErrBadRequest)
	check(lock.Release(ctx))
	check(lock.Release(ctx))
}

func TestObserverSeesEachLeader(t *testing.T) {
	ctx, client, p := setUp(t)
	next, stop := iter.Pull2(client.Observe(ctx, p))
	defer stop()
	observe := func() string {
		if leader, err, _ := next(); must(leader, err) != nil {
			return string(leader.Value)
		}
		return "none"
	}
	session := must(client.NewSession(ctx, longTTL))
	equal(t, observe(), "none")
	first := must(session.Campaign(ctx, p, []byte("a")))
	check(first.Proclaim(ctx, []byte("b")))
	check(first.Resign(ctx))
	fails(t, first.Proclaim(ctx, []byte("late")), holdfast.ErrNotHolder)
	must(session.Campaign(ctx, p, []byte("c")))
	check(session.Close(ctx))
	equal(t, []string{observe(), observe(), observe(), observe(), observe()}, []string{"a", "b", "none", "c", "none"})
}

func TestDeposedLeaderLeavesItsSuccessorsValue(t *testing.T) {
	ctx, client, p := setUp(t)
	session := must(client.NewSession(ctx, longTTL))
	deposed := must(session.Campaign(ctx, p, []byte("old")))
	check(client.RevokeLock(ctx, p, deposed.Token()))
	must(session.Campaign(ctx, p, []byte("new")))
	fails(t, deposed.Resign(ctx), holdfast.ErrNotHolder)
	equal(t, string(must(client.Get(ctx, "elections/"+p)).Value), "new")
}
