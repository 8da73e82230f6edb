package holdfast

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	backoffMin = 10 * time.Millisecond
	// retryBackoffMax is well below the election timeout, so that calls resume soon after a
	// failover.
	retryBackoffMax     = 80 * time.Millisecond
	reconnectBackoffMax = 500 * time.Millisecond
	// shortageBackoffMax is long because a write that exceeds a quota still enters the Raft log.
	shortageBackoffMax = 2 * time.Second
)

// backoff returns a delay that doubles with each consecutive failure up to limit, less up to half
// of it at random.
func backoff(failures int, limit time.Duration) time.Duration {
	full := min(backoffMin<<min(max(failures-1, 0), 16), limit)
	return full - rand.N(full/2)
}

// sleep waits for d, and reports whether ctx is still active.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// signal wakes the receiver of a channel with capacity 1, without blocking.
func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// isClosed reports whether a channel that carries no values is closed.
func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}
