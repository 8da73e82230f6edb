package holdfast_test

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"sync"
	"testing"

	"holdfast.invalid/holdfast"
)

func TestOnlyThePrefixWithTwentyDigitsIsANumberedKey(t *testing.T) {
	equal(t, holdfast.NumberedKey("p/", 7), "p/00000000000000000007")
	for _, want := range []uint64{0, 7, math.MaxUint64} {
		if got, ok := holdfast.KeyNumber("p/", holdfast.NumberedKey("p/", want)); !ok || got != want {
			t.Errorf("got %d, %t; want %d", got, ok, want)
		}
	}
	for _, key := range []string{"p/7", "p/+0000000000000000007", "p/99999999999999999999", holdfast.NumberedKey("p/0", 7), holdfast.NumberedKey("q/", 7)} {
		if _, ok := holdfast.KeyNumber("p/", key); ok {
			t.Errorf("%q counts as a numbered key", key)
		}
	}
}

func TestNumberedKeysAreWatchedOnceAndInOrder(t *testing.T) {
	ctx, client, p := setUp(t)
	session := must(client.NewSession(ctx, longTTL))
	all := must(session.PutNumberedBatch(ctx, p, [][]byte{[]byte("first"), bytes.Repeat([]byte("large"), 100_000), nil}))
	equal(t, all, []uint64{all[0], all[0] + 1, all[0] + 2})
	var group sync.WaitGroup
	later := make([]uint64, 50)
	for i := range later {
		group.Go(func() { later[i] = must(session.PutNumbered(ctx, p, fmt.Append(nil, i))) })
	}
	watcher := client.Mirror(holdfast.Prefix(p))
	defer watcher.Close()
	watched := take(len(all)+len(later), watcher.Events(ctx), func(event holdfast.Event) uint64 {
		number, _ := holdfast.KeyNumber(p, event.Key)
		return number
	})
	group.Wait()
	equal(t, watched, slices.Sorted(slices.Values(append(all, later...))))
	equal(t, string(must(client.Get(ctx, holdfast.NumberedKey(p, all[0]))).Value), "first")
}

func TestNumberedPutIsAtomicWithItsTransaction(t *testing.T) {
	ctx, client, p := setUp(t)
	_, err := client.Txn(ctx, holdfast.OpPutNumbered(p, nil), holdfast.Require(holdfast.Exists(p+"missing")))
	fails(t, err, holdfast.ErrConditionFailed)
	done := must(client.Txn(ctx, holdfast.OpPutNumbered(p, nil), holdfast.OpRange(holdfast.Prefix(p))))
	equal(t, len(done.Results[1].Items), 1)
	equal(t, done.Results[1].Items[0].Key, done.Results[0].Key)
}

func TestDraftContinuesAfterTheLastNumberUnlessItConflicts(t *testing.T) {
	ctx, client, p := setUp(t)
	earlier := must(client.PutNumberedBatch(ctx, p, make([][]byte, 100)))
	draft := client.NewDraft()
	_, _, err := draft.Get(ctx, p+"key")
	check(err)
	draft.PutNumbered(p, []byte("conflicting"))
	must(client.Put(ctx, p+"key", nil))
	equal(t, must(draft.Commit(ctx)), false)
	draft.PutNumbered(p, []byte("committed"))
	equal(t, must(draft.Commit(ctx)), true)
	later := holdfast.Between(holdfast.NumberedKey(p, earlier[99]+1), holdfast.NumberedKey(p, math.MaxUint64))
	equal(t, take(-1, client.Range(ctx, later), func(item holdfast.Item) string { return string(item.Value) }), []string{"committed"})
}
