package clock

import (
	"testing"
	"time"
)

func TestSuspensionCountsAndIsNeverTakenBack(t *testing.T) {
	wall := time.Unix(1e9, 0)
	p := portable{wall: wall}
	for _, reading := range []struct{ awake, wall, want time.Duration }{
		{time.Second, time.Second, time.Second},
		{2 * time.Second, time.Minute, time.Minute},
		{3 * time.Second, -time.Hour, time.Minute + time.Second},
		{3 * time.Second, -time.Hour + time.Minute, 2*time.Minute + time.Second},
	} {
		if got := p.advance(reading.awake, wall.Add(reading.wall)); got != reading.want {
			t.Errorf("%+v: got %v", reading, got)
		}
	}
}

func TestClockRunsAtLeastAsFastAsTheMonotonicClock(t *testing.T) {
	before := Now()
	time.Sleep(10 * time.Millisecond)
	if elapsed := Now() - before; elapsed < 10*time.Millisecond {
		t.Errorf("%v have elapsed", elapsed)
	}
}
