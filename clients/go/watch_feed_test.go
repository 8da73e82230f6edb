package holdfast

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

// A request for progress took the first batch of a mirror, or an earlier report, for its answer.
func TestEmptyBatchAnswersTheLatestProgressRequest(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.Scan, emptyPage(7, false))
		n.handle(wire.WatchOpen, deletion("key", 8))
		mirror := n.client.Mirror(Key("key"))
		for _, revision := range []uint64{9, 10} {
			n.handle(wire.WatchProgress, func(r fakeRequest) { r.reply(wire.WatchProgressed, revision) })
			mirror.RequestProgress()
			synctest.Wait()
		}
		if events := must(mirror.Next(t.Context())); len(events) != 1 {
			t.Errorf("the first batch is %+v", events)
		}
		if events := must(mirror.Next(t.Context())); len(events) != 0 || mirror.Position().Revision != 10 {
			t.Errorf("got %+v at %+v", events, mirror.Position())
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := mirror.Next(ctx)
		wantError(t, err, context.DeadlineExceeded, NotDone)
	})
}

// The first rejected login ended a watch for good.
func TestWatchTreatsARejectedLoginAsAnOutage(t *testing.T) {
	for _, gap := range []time.Duration{DefaultTimeout / 2, DefaultTimeout * 3 / 2} {
		withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
			n.handle(wire.WatchOpen, inTurn(deletion("key", 1), deletion("key", 2)))
			watcher := must(n.client.Watch(t.Context(), Key("key")))
			must(watcher.Next(t.Context()))
			n.handle(wire.Hello, refuseWith(ErrUnauthenticated, 0))
			time.AfterFunc(gap, func() { n.handle(wire.Hello, n.welcome) })
			n.client.watches.first.connection().socket.Close()
			if gap > DefaultTimeout {
				_, err := watcher.Next(t.Context())
				wantError(t, err, ErrUnauthenticated, NotDone)
			}
			if events, err := watcher.Next(t.Context()); err != nil || events[0].Revision != 2 {
				t.Errorf("after a gap of %v: %+v, %v", gap, events, err)
			}
		})
	}
}
