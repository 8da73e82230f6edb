package holdfast

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

// slowPuts limits the fake node to 500 puts/s, and returns a function that makes one.
func slowPuts(n *fakeNode) (put func(context.Context) error) {
	n.handle(wire.Put, func(r fakeRequest) {
		time.Sleep(2 * time.Millisecond)
		answerPut(r)
	})
	value := make([]byte, 12<<10)
	return func(ctx context.Context) error {
		_, err := n.client.Put(ctx, "key", value)
		return err
	}
}

// Every excess call kept its goroutine until its deadline.
func TestMostOfALastingOverloadIsRejectedAtOnce(t *testing.T) {
	withFakeNode(t, Config{Timeout: time.Second}, func(t *testing.T, n *fakeNode) {
		put, steady := slowPuts(n), time.Now().Add(3*time.Second)
		var group sync.WaitGroup
		var successes, lateFailures atomic.Int64
		for range 4000 {
			group.Go(func() {
				start := time.Now()
				switch err := put(t.Context()); {
				case start.Before(steady):
				case err == nil:
					successes.Add(1)
				case time.Since(start) > 0 || !errors.Is(err, ErrTooManyRequests) || CertaintyOf(err) != NotDone:
					lateFailures.Add(1)
				}
			})
			time.Sleep(time.Millisecond)
		}
		if group.Wait(); successes.Load() < 450 || lateFailures.Load() > 250 {
			t.Errorf("%d calls succeeded in the last second, and %d failed late", successes.Load(), lateFailures.Load())
		}
		if err := put(t.Context()); err != nil {
			t.Errorf("after the overload: %v", err)
		}
	})
}

// A peak lowered the threshold for rejections, and each rejection kept it low.
func TestLoadThatWasServedBeforeAPeakIsServedAfterIt(t *testing.T) {
	withFakeNode(t, Config{Timeout: time.Second}, func(t *testing.T, n *fakeNode) {
		put, start := slowPuts(n), time.Now()
		var group sync.WaitGroup
		var lateFailures atomic.Int64
		for range 150 {
			group.Go(func() {
				for time.Since(start) < 6*time.Second {
					if put(t.Context()) == nil {
						continue
					}
					if time.Since(start) > 5*time.Second {
						lateFailures.Add(1)
					}
					time.Sleep(20 * time.Millisecond)
				}
			})
		}
		time.Sleep(time.Second)
		for range 1000 {
			group.Go(func() { _ = put(t.Context()) })
			time.Sleep(time.Millisecond / 2)
		}
		if group.Wait(); lateFailures.Load() > 0 {
			t.Errorf("%d calls failed long after the peak", lateFailures.Load())
		}
	})
}

func TestCallWithAShortTimeoutCausesNoOtherRejection(t *testing.T) {
	withFakeNode(t, Config{Timeout: 10 * time.Second}, func(t *testing.T, n *fakeNode) {
		put := slowPuts(n)
		var group sync.WaitGroup
		for range 1000 {
			group.Go(func() {
				if err := errors.Join(put(t.Context()), put(t.Context())); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		wantError(t, put(ctx), ErrTooManyRequests, NotDone)
		group.Wait()
	})
}

func TestCallerThatRetriesAtOnceIsBlocked(t *testing.T) {
	withFakeNode(t, Config{Timeout: time.Second}, func(t *testing.T, n *fakeNode) {
		put, end := slowPuts(n), time.Now().Add(3*time.Second)
		var group sync.WaitGroup
		var successes, rejections atomic.Int64
		for range 1000 {
			group.Go(func() {
				for time.Now().Before(end) && rejections.Load() < 100_000 {
					if err := put(t.Context()); err == nil {
						successes.Add(1)
					} else if errors.Is(err, ErrTooManyRequests) {
						rejections.Add(1)
					}
				}
			})
		}
		if group.Wait(); successes.Load() < 1000 || rejections.Load() >= 100_000 {
			t.Errorf("%d calls succeeded, and %d were rejected", successes.Load(), rejections.Load())
		}
	})
}
