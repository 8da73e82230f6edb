package holdfast_test

import (
	"bytes"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"

	"holdfast.invalid/holdfast"
	"holdfast.invalid/holdfast/holdfasttest"
)

func positionOf(record holdfast.Record) uint64 { return record.Position }

func TestAppendsAreFollowedOnceAndInOrder(t *testing.T) {
	ctx, client, p := setUp(t)
	session := must(client.NewSession(ctx, longTTL))
	all := must(session.AppendBatch(ctx, p, [][]byte{[]byte("first"), bytes.Repeat([]byte("large"), 100_000), nil}))
	equal(t, all, []uint64{all[0], all[0] + 1, all[0] + 2})
	var group sync.WaitGroup
	later := make([]uint64, 50)
	for i := range later {
		group.Go(func() { later[i] = must(session.Append(ctx, p, fmt.Append(nil, i))) })
	}
	followed := take(len(all)+len(later), client.Follow(ctx, p, 0), positionOf)
	group.Wait()
	all = slices.Sorted(slices.Values(append(all, later...)))
	equal(t, followed, all)
	equal(t, take(1, client.Follow(ctx, p, all[1]+1), positionOf), all[2:3])
	equal(t, string(must(client.Get(ctx, holdfast.RecordKey(p, all[0]))).Value), "first")
}

func TestAppendIsAtomicWithItsTransaction(t *testing.T) {
	ctx, client, p := setUp(t)
	_, err := client.Txn(ctx, holdfast.OpAppend(p, nil), holdfast.Require(holdfast.Exists(p+"missing")))
	fails(t, err, holdfast.ErrConditionFailed)
	done := must(client.Txn(ctx, holdfast.OpAppend(p, nil), holdfast.OpRange(holdfast.Prefix(p))))
	equal(t, len(done.Results[1].Items), 1)
	equal(t, done.Results[1].Items[0].Key, done.Results[0].Key)
}

func TestFollowSkipsOtherKeysAndRewrittenRecords(t *testing.T) {
	ctx, client, p := setUp(t)
	next, stop := iter.Pull2(client.Follow(ctx, p, 0))
	defer stop()
	for _, position := range []uint64{5, 9} {
		key := holdfast.RecordKey(p, position)
		child := holdfast.RecordKey(p, position-1) + "/child"
		// The record comes last, so that the reader passes all other keys first.
		for _, other := range []string{p + "name", p + "7", child, p + "99999999999999999999", holdfast.RecordKey(p, 5), key} {
			must(client.Put(ctx, other, nil))
		}
		record, err, _ := next()
		equal(t, must(record, err).Position, position)
	}
}

func TestFollowEndsAtTheHighestPosition(t *testing.T) {
	ctx, client, p := setUp(t)
	must(client.Put(ctx, holdfast.RecordKey(p, math.MaxUint64), nil))
	equal(t, take(-1, client.Follow(ctx, p, 0), positionOf), []uint64{math.MaxUint64})
}

func TestSlowFollowerContinuesAfterACompaction(t *testing.T) {
	t.Parallel()
	ctx, client := withDeadline(t), holdfasttest.New(t, holdfasttest.Options{}).Client(t)
	must(client.Put(ctx, holdfast.RecordKey("log/", 1), nil))
	want := []uint64{1}
	got := take(25, client.Follow(ctx, "log/", 0), func(record holdfast.Record) uint64 {
		// The watch pauses at 4 MiB, and its position is compacted before it resumes.
		for position := uint64(2); record.Position == 1 && position <= 25; position++ {
			revision := must(client.Put(ctx, holdfast.RecordKey("log/", position), make([]byte, 512<<10)))
			if want = append(want, position); position == 25 {
				must(client.Compact(ctx, revision))
			}
		}
		return record.Position
	})
	equal(t, got, want)
}

// A range deletion of the records of account-1 also deleted all records of account-10.
func TestTrimRecordsSparesLongerPrefixes(t *testing.T) {
	ctx, client, p := setUp(t)
	// The long prefix makes the first transaction too large.
	own := p + strings.Repeat("a", 600) + "-1"
	must(client.AppendBatch(ctx, own+"0", make([][]byte, 5)))
	must(client.AppendBatch(ctx, own, make([][]byte, 600)))
	positions := must(client.AppendBatch(ctx, own, make([][]byte, 600)))
	equal(t, must(client.TrimRecords(ctx, own, 0)), 0)
	equal(t, must(client.TrimRecords(ctx, own, positions[598])), 1198)
	equal(t, must(client.Count(ctx, holdfast.Prefix(p))), 5+2)
	equal(t, take(2, client.Follow(ctx, own, 0), positionOf), positions[598:])
}

func TestDraftAppendsAfterTheLastRecordUnlessItConflicts(t *testing.T) {
	ctx, client, p := setUp(t)
	earlier := must(client.AppendBatch(ctx, p, make([][]byte, 100)))
	draft := client.NewDraft()
	_, _, err := draft.Get(ctx, p+"key")
	check(err)
	draft.Append(p, []byte("conflicting"))
	must(client.Put(ctx, p+"key", nil))
	equal(t, must(draft.Commit(ctx)), false)
	draft.Append(p, []byte("committed"))
	equal(t, must(draft.Commit(ctx)), true)
	values := take(1, client.Follow(ctx, p, earlier[99]+1), func(r holdfast.Record) string { return string(r.Value) })
	equal(t, values, []string{"committed"})
}
