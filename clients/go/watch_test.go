package holdfast_test

import (
	"math"
	"testing"

	"holdfast.invalid/holdfast"
)

func keyOf(event holdfast.Event) string { return event.Key }

func TestWatchResumesFromItsPosition(t *testing.T) {
	ctx, client, p := setUp(t)
	watcher := must(client.Watch(ctx, holdfast.Prefix(p)))
	revision := must(client.Txn(ctx, holdfast.OpPut(p+"a", nil), holdfast.OpPut(p+"b", nil))).Revision
	equal(t, take(1, watcher.Events(ctx), keyOf), []string{p + "a"})
	equal(t, watcher.Position().Revision < revision, true)
	equal(t, take(1, watcher.Events(ctx), keyOf), []string{p + "b"})
	watcher.Close()
	_, err := watcher.Next(ctx)
	fails(t, err, holdfast.ErrClosed)

	must(client.Put(ctx, p+"c", nil))
	resumed := must(client.Watch(ctx, holdfast.Prefix(p), holdfast.After(watcher.Position())))
	equal(t, take(1, resumed.Events(ctx), keyOf), []string{p + "c"})
	_, err = client.Watch(ctx, holdfast.Prefix(p), holdfast.AfterRevision(math.MaxUint32))
	fails(t, err, holdfast.ErrFutureRevision)
}

func TestWatchOptionsSelectEvents(t *testing.T) {
	ctx, client, p := setUp(t)
	watcher := must(client.Watch(ctx, holdfast.Key(p), holdfast.OnlyDeletes(), holdfast.WithPrevious()))
	must(client.Put(ctx, p, []byte("old")))
	must(client.Delete(ctx, p))
	event := must(watcher.Next(ctx))[0]
	equal(t, event.Item, nil)
	equal(t, string(event.Previous.Value), "old")
}

func TestProgressFollowsAllEarlierChanges(t *testing.T) {
	ctx, client, p := setUp(t)
	mirror := client.Mirror(holdfast.Prefix(p))
	equal(t, len(must(mirror.Next(ctx))), 0)
	must(client.Put(ctx, p+"a", nil))
	revision := must(client.Put(ctx, "elsewhere", nil))
	mirror.RequestProgress()
	equal(t, len(must(mirror.Next(ctx))), 1)
	equal(t, len(must(mirror.Next(ctx))), 0)
	equal(t, mirror.Position().Revision >= revision, true)
}

func TestWatchesExceedTheLimitOfOneConnection(t *testing.T) {
	ctx, client, p := setUp(t)
	mirrors := make([]*holdfast.Watcher, 4200)
	for i := range mirrors {
		mirrors[i] = client.Mirror(holdfast.Key(p))
	}
	for _, mirror := range mirrors {
		must(mirror.Next(ctx))
	}
	must(client.Put(ctx, p, nil))
	for _, mirror := range mirrors {
		equal(t, len(must(mirror.Next(ctx))), 1)
	}
}
