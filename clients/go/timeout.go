package holdfast

import (
	"context"
	"time"
)

// A sharedTimeout is the default timeout of all calls that start at about the same time, which
// saves each of them a timer. It ends up to 2% late, or when the client is closed.
type sharedTimeout struct {
	context.Context
	deadline time.Time
	// cancel is called only for a timeout that no call has used. The others run out.
	cancel context.CancelFunc
}

// timeoutFrom returns the default timeout of a call that starts now.
func (c *Client) timeoutFrom(now time.Time) *sharedTimeout {
	for {
		last := c.lastTimeout.Load()
		if last != nil && last.deadline.Sub(now) >= c.timeout {
			return last
		}
		next := &sharedTimeout{deadline: now.Add(c.timeout).Add(c.timeout / 50)}
		next.Context, next.cancel = context.WithDeadline(c.open, next.deadline)
		if c.lastTimeout.CompareAndSwap(last, next) {
			return next
		}
		next.cancel()
	}
}

// withTimeout applies the default timeout to a context that has no deadline.
func (c *Client) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, c.timeout)
}
