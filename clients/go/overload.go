package holdfast

// This file rejects a new call whose expected wait in the queue exceeds 3/4 of its timeout. Each
// waiting call is a goroutine, and enough of them take the cores from the calls that could succeed.
// A rejection needs no mutex and little stack, because an overloaded process may reject more calls
// than it completes.

import (
	"context"
	"time"
)

// Callers that retry at once would spend all cores on rejections. Beyond these limits, a call
// therefore joins the queue, which blocks its caller.
const rejectionsPerReply, rejectionsSavedMax = 16, 1 << 16

// isOverloaded reports whether a read or a write should fail instead of joining the queue.
func (op *operation) isOverloaded(ctx context.Context) bool {
	conn := op.lane.connection()
	if conn == nil || !op.lane.bulk || op.urgent || conn.queueDelay.Load() == 0 {
		return false
	}
	timeout := op.lane.client.timeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = time.Until(deadline)
	}
	return timeout > 0 && conn.rejectionsLeft.Load() > 0 && time.Duration(conn.queueDelay.Load()) > timeout/4*3 &&
		ctx.Err() == nil && op.scope.Err() == nil && conn.rejectionsLeft.Add(-1) >= 0
}

func (c *conn) allowRejections(replies int) {
	c.rejectionsLeft.Store(min(c.rejectionsLeft.Load()+rejectionsPerReply*int64(replies), rejectionsSavedMax))
}

func overloadError() *Error {
	return &Error{
		Code: ErrTooManyRequests, Certainty: NotDone,
		Message: "the client's queue is too long for the call's deadline; reduce the load",
	}
}
