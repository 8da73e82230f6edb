package history

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"holdfast.invalid/holdfast"
	"holdfast.invalid/holdfast/holdfasttest"
)

// TestCrowdCostsNoSession checks that a client keeps its lock while 100,000 goroutines use it, and
// that its counters agree with the results that it has reported.
func TestCrowdCostsNoSession(t *testing.T) {
	const goroutines, ttl = 100_000, 2 * time.Second
	client := holdfasttest.New(t, holdfasttest.Options{Nodes: 3}).Client(t)
	lock, err := client.Lock(t.Context(), "lock", holdfast.SessionTTL(ttl))
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	time.AfterFunc(5*ttl, stop)
	var outcomes [holdfast.Done + 1]atomic.Int64
	var crowd sync.WaitGroup
	for i := range goroutines {
		kv := []holdfast.KV{client.KV, lock.Session().KV}[i%2]
		crowd.Go(func() {
			for ctx.Err() == nil {
				_, err := kv.Add(ctx, "counter", 1)
				outcomes[holdfast.CertaintyOf(err)].Add(1)
			}
		})
	}
	crowd.Wait()

	// The release follows the abandoned writes, so the counter is final afterwards.
	if err := lock.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	counted, err := client.Add(t.Context(), "counter", 0)
	done, unknown := outcomes[holdfast.Done].Load(), outcomes[holdfast.Unknown].Load()
	summary := fmt.Sprintf("%d calls succeeded, %d are unknown, and the counter is %d", done, unknown, counted)
	if err != nil || done == 0 || counted < done || counted > done+unknown {
		t.Errorf("%s: %v", summary, err)
	}
	fmt.Println("result:", summary)
}

// The reader of the keep-alives' replies waited behind all runnable goroutines.
func TestCrowdThatSaturatesTheCoresCostsNoSession(t *testing.T) {
	const ttl, slice = 2 * time.Second, 100 * time.Microsecond
	const cores = 2
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(cores))
	client := holdfasttest.New(t, holdfasttest.Options{}).Client(t)
	session, err := client.NewSession(t.Context(), holdfast.SessionTTL(ttl))
	if err != nil {
		t.Fatal(err)
	}
	start, end := make(chan struct{}), time.Now().Add(4*ttl)
	var crowd sync.WaitGroup
	// One pass through the run queue takes longer than the TTL.
	for range cores * int(ttl/slice) * 5 / 4 {
		crowd.Go(func() {
			for <-start; time.Now().Before(end); runtime.Gosched() {
				for began := time.Now(); time.Since(began) < slice; {
				}
			}
		})
	}
	close(start)
	if crowd.Wait(); session.State() == holdfast.SessionLost {
		t.Error(context.Cause(session.Context()))
	}
}
