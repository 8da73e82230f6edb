package holdfast

import (
	"container/list"
	"sync"
	"sync/atomic"
)

// sequenceWindow is how many sequence numbers a session may use from its lowest unanswered one.
const sequenceWindow = 1024

// A share says how much of the window a call may use, so that locks do not wait for writes.
type share uint8

const (
	shareWrite share = iota
	shareAcquire
	shareRelease
)

// sequences numbers the requests of a session, and holds calls back while the window is full.
//
// A waiting acquire keeps the window in place, possibly until another lock of the session is
// released. The window therefore keeps one number free for each lock that is held or requested,
// up to half of its size.
type sequences struct {
	// lowest is the lowest number that may still be sent. It changes only under the mutex.
	lowest atomic.Uint64

	mu   sync.Mutex
	next uint64
	// completed has a bit for each number above lowest that will not be sent again.
	completed [sequenceWindow / 64]uint64
	locks     int
	// waiting has the tickets of each share, oldest first.
	waiting [shareRelease + 1]list.List
}

// A ticket is a call's place in the queue for a sequence number.
type ticket struct {
	// ready is closed when sequence is set.
	ready    chan struct{}
	sequence uint64
	share    share
	place    *list.Element
}

func (s *sequences) init() {
	s.next = 1
	s.lowest.Store(1)
}

// take returns a number, or a ticket if the call must wait for one.
func (s *sequences) take(sh share) (uint64, *ticket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasRoom(sh) {
		s.next++
		return s.next - 1, nil
	}
	t := &ticket{ready: make(chan struct{}), share: sh}
	t.place = s.waiting[sh].PushBack(t)
	return 0, t
}

// cancel gives up a ticket, and its number if it has got one meanwhile.
func (s *sequences) cancel(t *ticket) {
	s.mu.Lock()
	s.waiting[t.share].Remove(t.place)
	sequence := t.sequence
	s.mu.Unlock()
	if sequence != 0 {
		s.complete(sequence)
	}
}

// complete records that a number will not be sent again.
func (s *sequences) complete(sequence uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	word, bit := s.bit(sequence)
	*word |= bit
	lowest := s.lowest.Load()
	for word, bit = s.bit(lowest); *word&bit != 0; word, bit = s.bit(lowest) {
		*word &^= bit
		lowest++
	}
	s.lowest.Store(lowest)
	s.grant()
}

// addLocks changes the number of locks that are held or requested.
func (s *sequences) addLocks(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.locks += n
	s.grant()
}

// The remaining methods require the mutex.

// grant serves the tickets that have room. Afterwards no share has both room and a ticket, so take
// cannot overtake one.
func (s *sequences) grant() {
	for _, sh := range [...]share{shareRelease, shareAcquire, shareWrite} {
		for queue := &s.waiting[sh]; queue.Len() > 0 && s.hasRoom(sh); s.next++ {
			t := queue.Remove(queue.Front()).(*ticket)
			t.sequence = s.next
			close(t.ready)
		}
	}
}

func (s *sequences) hasRoom(sh share) bool {
	free, forReleases := sequenceWindow-int(s.next-s.lowest.Load()), min(s.locks, sequenceWindow/2)
	switch sh {
	case shareWrite:
		return free > forReleases+64
	case shareAcquire:
		return free > forReleases+16
	}
	return free > 0
}

func (s *sequences) bit(sequence uint64) (word *uint64, bit uint64) {
	return &s.completed[sequence%sequenceWindow/64], 1 << (sequence % 64)
}
