// Package flow implements flow control for one connection, without I/O and without a clock.
//
// A request that has been sent cannot be recalled, so calls should wait in the client's queue and
// not in the network. The window limits the bytes in flight, in both directions together, to what
// the link carries in one round trip plus a target delay.
//
// A slow reply can mean a full link or a slow disk, and a slow disk needs more requests in flight,
// not fewer. A ping tells the two apart, because a node answers it without its disk.
//
//	Observation                                  Window
//	A reply is fast, and the window is full      grows by the size of the call
//	No reply has been fast for a while           is checked with a ping
//	The ping is fast, and the window is full     doubles
//	The ping is delayed by more than the target  shrinks in proportion
//
// "Fast" means delayed by at most half of the target.
package flow

import "time"

const (
	bytesMin     = 32 << 10
	bytesInitial = 256 << 10
	bytesMax     = 256 << 20
	// callsMin calls may always be in flight, so that the link is never idle.
	callsMin = 2
	// replyBytesInitial is the assumed size of a large reply, until the first one has arrived.
	replyBytesInitial = 16 << 10
	// Within these bounds, the target delay is a quarter of the calls' timeout.
	targetMin = 20 * time.Millisecond
	targetMax = 200 * time.Millisecond
)

// Charge is what one request occupies of the window.
type Charge struct {
	SentAt time.Time
	Bytes  int
	// LargeReply is set if the reply may contain keys and values.
	LargeReply bool
}

// Window decides whether another request may be sent. It is not safe for concurrent use.
type Window struct {
	limit int64
	// The requests in flight: their number, how many have large replies, and their total size.
	calls, largeReplies, requestBytes int64
	// replyBytes is a moving average of the size of large replies, or 0 before the first.
	replyBytes int64
	// base is the round-trip time of the idle link, and target the queueing delay to aim for.
	base, target time.Duration
	// checkedAt is when the window was last known not to be too large.
	checkedAt time.Time
	// pingedBytes were in flight when the last ping was sent.
	pingedBytes int64
	// latencies has one response time from each of the last two round trips.
	latencies [2]time.Duration
	roundAt   time.Time
}

// NewWindow returns the window of a new connection with the given round-trip time.
func NewWindow(roundTrip time.Duration) Window {
	return Window{limit: bytesInitial, base: roundTrip, target: targetMax}
}

// HasRoom reports whether another request may be sent.
func (w *Window) HasRoom() bool { return w.calls < callsMin || w.bytes() < w.limit }

// Loaded reports whether enough is in flight to delay other traffic on a slow link.
func (w *Window) Loaded() bool { return w.bytes() >= bytesMin }

// Calls returns the number of requests in flight.
func (w *Window) Calls() int { return int(w.calls) }

// RequestBytes returns the size of the requests in flight.
func (w *Window) RequestBytes() int64 { return w.requestBytes }

// NeedsPing reports whether the window must be checked with a ping.
func (w *Window) NeedsPing(now time.Time) bool {
	return w.calls >= callsMin && w.Loaded() && now.Sub(w.checkedAt) >= w.fast()
}

// TooLate reports whether the reply to a queued call would probably arrive after its deadline.
//
// The longer a call has waited, the larger the safety margin, because newer calls can use the link
// instead. A call that has hardly waited is always tried, which corrects a wrong estimate.
func (w *Window) TooLate(waited, left time.Duration) bool {
	latency := w.latency()
	switch {
	case left <= 0:
		return true
	case w.calls == 0:
		return false
	case waited > left:
		return left <= 2*latency
	default:
		return waited >= targetMax/2 && left <= latency+latency/4
	}
}

// QueueDelay estimates how long a new call would wait behind the queued calls, of which the oldest
// has waited for age.
func (w *Window) QueueDelay(queued int, age time.Duration) time.Duration {
	// Each round trip completes the calls in flight. That rate says little about a sudden burst,
	// for which the window has yet to grow, so the queue's age limits the estimate.
	return min(w.latency()*time.Duration(queued)/time.Duration(max(w.calls, 1)), 4*age)
}

// Sent records a request whose call has the given timeout, or 0 if it has none.
func (w *Window) Sent(charge Charge, timeout time.Duration) {
	if !w.Loaded() {
		w.checkedAt = charge.SentAt
	}
	if timeout > 0 {
		w.target = min(max(timeout/4, targetMin), targetMax)
	}
	w.add(charge, 1)
}

// Failed records that a request has got an error.
func (w *Window) Failed(charge Charge) { w.add(charge, -1) }

// Answered records that a request has got a reply of the given size.
func (w *Window) Answered(now time.Time, charge Charge, replyBytes int) {
	wasFull := !w.HasRoom()
	w.add(charge, -1)
	if charge.LargeReply {
		if w.replyBytes == 0 {
			w.replyBytes = int64(replyBytes)
		}
		w.replyBytes = (7*w.replyBytes + int64(replyBytes)) / 8
	}
	took := now.Sub(charge.SentAt)
	w.base = min(w.base, took)
	if !charge.SentAt.Before(w.roundAt) {
		w.latencies, w.roundAt = [2]time.Duration{w.latencies[1], took}, now
	}
	if took <= w.fast() {
		w.checkedAt = now
		if wasFull {
			w.resize(w.limit + int64(charge.Bytes+replyBytes))
		}
	}
}

// Pinged records that a ping was sent.
func (w *Window) Pinged() { w.pingedBytes = w.bytes() }

// Ponged records the round-trip time of the last ping.
func (w *Window) Ponged(now time.Time, took time.Duration) {
	w.checkedAt, w.base = now, min(w.base, took)
	switch allowed := w.base + w.target; {
	case took <= w.fast() && !w.HasRoom():
		w.resize(2 * w.limit)
	case took > allowed && w.pingedBytes >= bytesMin:
		if w.limit == bytesMin && w.pingedBytes < 2*bytesMin {
			// The smallest window does not help, so the delay has another cause, such as a new
			// route.
			w.base = took
		}
		w.resize(min(w.limit, int64(float64(w.pingedBytes)*float64(allowed)/float64(took))))
	}
}

func (w *Window) add(charge Charge, sign int64) {
	w.calls += sign
	w.requestBytes += sign * int64(charge.Bytes)
	if charge.LargeReply {
		w.largeReplies += sign
	}
}

// bytes returns the size of the requests in flight and of their expected replies.
func (w *Window) bytes() int64 {
	if w.replyBytes == 0 {
		return w.requestBytes + w.largeReplies*replyBytesInitial
	}
	return w.requestBytes + w.largeReplies*w.replyBytes
}

// latency is the faster of two round trips, which ignores a single stall of the node.
func (w *Window) latency() time.Duration { return min(w.latencies[0], w.latencies[1]) }

func (w *Window) fast() time.Duration { return w.base + w.target/2 }

func (w *Window) resize(limit int64) { w.limit = min(max(limit, bytesMin), bytesMax) }
