package holdfast

// This file rejects new calls while the queue is too long. Each waiting call is a goroutine, and
// enough of them take the cores from the calls that could succeed. A rejection needs no mutex and
// little stack, because an overloaded process may reject more calls than it completes.
//
//	Expected wait in the queue                  A new call
//	over 3/4 of its timeout                     is rejected, and begins an overload
//	over 1/32 of its timeout, in an overload    is rejected, and extends the overload
//	less                                        joins the queue
//
// A long queue absorbs a burst, but completes no more calls than a short one in a lasting overload.

import (
	"context"
	"time"
)

const (
	// overloadHold is about how long an overload lasts after its last rejection.
	overloadHold = time.Second
	// Callers that retry at once would spend all cores on rejections. Beyond these limits, a call
	// therefore joins the queue, which blocks its caller.
	rejectionsPerReply, rejectionsSavedMax = 16, 1 << 16
)

// An overload is a period in which the queue is kept short. It is immutable.
type overload struct {
	until time.Time
	// timeoutMax keeps a call with a short timeout from causing the rejection of more patient ones.
	timeoutMax time.Duration
}

// isOverloaded reports whether a read or a write should fail instead of joining the queue.
func (op *operation) isOverloaded(ctx context.Context) bool {
	conn := op.lane.connection()
	if conn == nil || !op.lane.bulk || op.urgent || conn.queueDelay.Load() == 0 {
		return false
	}
	now, timeout := time.Now(), op.lane.client.timeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = deadline.Sub(now)
	}
	return timeout > 0 && conn.rejectionsLeft.Load() > 0 && conn.isQueueTooLong(now, timeout) &&
		ctx.Err() == nil && op.scope.Err() == nil && conn.rejectionsLeft.Add(-1) >= 0
}

func (c *conn) allowRejections(replies int) {
	c.rejectionsLeft.Store(min(c.rejectionsLeft.Load()+rejectionsPerReply*int64(replies), rejectionsSavedMax))
}

func (c *conn) isQueueTooLong(now time.Time, timeout time.Duration) bool {
	delay, current := time.Duration(c.queueDelay.Load()), c.overload.Load()
	switch {
	case delay <= timeout/32:
		return false
	case current != nil && now.Before(current.until) && timeout <= current.timeoutMax:
		if current.until.Sub(now) < overloadHold/2 {
			c.overload.CompareAndSwap(current, &overload{now.Add(overloadHold), current.timeoutMax})
		}
		return true
	case delay > timeout/4*3:
		c.overload.Store(&overload{now.Add(overloadHold), 2 * timeout})
		return true
	}
	return false
}

func overloadError() *Error {
	return &Error{
		Code: ErrTooManyRequests, Certainty: NotDone,
		Message: "the client's queue is too long for the call's deadline; reduce the load",
	}
}
