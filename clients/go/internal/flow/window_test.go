package flow

import (
	"testing"
	"time"
)

var start = time.Unix(1e9, 0)

// fill sends requests of 1 KiB while there is room, and returns the number in flight.
func fill(w *Window) int {
	for w.HasRoom() {
		w.Sent(Charge{SentAt: start, Bytes: 1 << 10}, 0)
	}
	return w.Calls()
}

func TestWindowGrowsIfOnlyTheDiskIsSlow(t *testing.T) {
	w := NewWindow(time.Millisecond)
	before, later := fill(&w), start.Add(time.Second)
	if !w.NeedsPing(later) {
		t.Fatal("a full window without replies is not checked")
	}
	w.Pinged()
	w.Ponged(later, time.Millisecond)
	if after := fill(&w); after != 2*before {
		t.Errorf("%d requests fit before the ping, and %d after it", before, after)
	}
}

func TestWindowShrinksIfTheLinkIsFull(t *testing.T) {
	w := NewWindow(0)
	before := fill(&w)
	w.Pinged()
	w.Ponged(start, 4*targetMax)
	for range before {
		w.Failed(Charge{Bytes: 1 << 10})
	}
	if after := fill(&w); after != before/4 {
		t.Errorf("%d requests fit before the ping, and %d after it", before, after)
	}
}

func TestOnlyCallsThatWouldMissTheirDeadlineAreTooLate(t *testing.T) {
	w, now := NewWindow(0), start
	fill(&w)
	for range 2 {
		w.Answered(now.Add(time.Second), Charge{SentAt: now, Bytes: 1 << 10}, 32)
		now = now.Add(time.Second)
	}
	if !w.TooLate(4*time.Second, time.Second) || w.TooLate(4*time.Second, 3*time.Second) || w.TooLate(0, time.Millisecond) {
		t.Error("the decisions do not follow from a latency of 1 s")
	}
}
