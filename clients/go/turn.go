package holdfast

import "sync/atomic"

// A turn orders the attempts of a call after those of the previous one. A node refuses a producer's
// batch that overtakes its predecessor, and each refusal pauses the whole connection.
//
// A first attempt follows the previous call's latest attempt, so that calls are pipelined. A retry
// waits until the previous call has ended, so that concurrent retries cannot overtake each other.
type turn struct {
	// previous is nil if no call precedes this one. Only the call's goroutine uses it and retries.
	previous *turn
	retries  bool
	// sent is closed unless the call is about to make an attempt.
	sent  atomic.Pointer[chan struct{}]
	ended chan struct{}
}

func newTurn(previous *turn) *turn {
	t := &turn{previous: previous, ended: make(chan struct{})}
	t.holdNext()
	return t
}

// ready returns a channel that is closed when the call may make its next attempt.
func (t *turn) ready() <-chan struct{} {
	isRetry := t.retries
	t.retries = true
	if isRetry && isClosed(*t.sent.Load()) {
		t.holdNext()
	}
	switch {
	case t.previous == nil:
		now := make(chan struct{})
		close(now)
		return now
	case isRetry:
		return t.previous.ended
	}
	return *t.previous.sent.Load()
}

// submitted lets the next call make its first attempt.
func (t *turn) submitted() {
	if sent := *t.sent.Load(); !isClosed(sent) {
		close(sent)
	}
}

// end lets the next call make any attempt, and frees the earlier turns.
func (t *turn) end() {
	t.submitted()
	t.previous = nil
	close(t.ended)
}

func (t *turn) holdNext() {
	sent := make(chan struct{})
	t.sent.Store(&sent)
}
