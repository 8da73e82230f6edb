// Package clock measures elapsed time, including the time for which the machine was suspended.
//
// The cluster expires a session during a suspension, but Go's monotonic clock and its timers stop
// on Linux and macOS. A session that was timed with them alone would look safe afterwards.
package clock

import (
	"sync"
	"time"
)

// portable finds suspensions by comparing the wall clock with the monotonic clock. It also takes a
// forward step of the wall clock for one, which can only make a session end early.
type portable struct {
	mu        sync.Mutex
	awake     time.Duration
	wall      time.Time
	suspended time.Duration
}

// gapMin is the smallest difference between the two clocks that counts as a suspension.
const gapMin = 50 * time.Millisecond

var (
	start    = time.Now()
	fallback = portable{wall: start.Round(0)}
)

func (p *portable) now() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	return p.advance(now.Sub(start), now.Round(0))
}

// advance takes a reading of both clocks, and returns the total elapsed time.
func (p *portable) advance(awake time.Duration, wall time.Time) time.Duration {
	if gap := wall.Sub(p.wall) - (awake - p.awake); gap >= gapMin {
		p.suspended += gap
	}
	p.awake, p.wall = awake, wall
	return awake + p.suspended
}
