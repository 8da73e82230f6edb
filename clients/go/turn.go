package holdfast

import "sync/atomic"

// A turn orders the attempts of a call after those of the previous one. A node refuses a producer's
// batch that overtakes its predecessor, and each refusal pauses the whole connection.
//
// Calls are pipelined until an attempt fails. The failed call then waits until the previous one has
// ended, and the next call waits until the failed one has ended.
type turn struct {
	// previous is nil if no call precedes this one. Only the call's goroutine uses it.
	previous *turn
	failed   atomic.Bool
	// sent is closed after the first attempt is submitted, and ended when the call has returned.
	sent, ended chan struct{}
}

func newTurn(previous *turn) *turn {
	return &turn{previous: previous, sent: make(chan struct{}), ended: make(chan struct{})}
}

// await returns when the call may make its next attempt, or false if wait does.
func (t *turn) await(wait func(<-chan struct{}) bool) bool {
	if t.previous == nil {
		return true
	}
	if !wait(t.previous.sent) {
		return false
	}
	return !t.failed.Load() && !t.previous.failed.Load() || wait(t.previous.ended)
}

// submitted lets the next call make its first attempt.
func (t *turn) submitted() {
	if !isClosed(t.sent) {
		close(t.sent)
	}
}

// end lets the next call make any attempt, and frees the earlier turns.
func (t *turn) end() {
	t.submitted()
	t.previous = nil
	close(t.ended)
}
