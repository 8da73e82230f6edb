package holdfast_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast.invalid/holdfast"
	"holdfast.invalid/holdfast/holdfasttest"
)

func TestRangeIsReadInPagesAtOneRevision(t *testing.T) {
	ctx, client, p := setUp(t)
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		must(client.Put(ctx, p+name, make([]byte, 400<<10)))
	}
	names := func(options ...holdfast.RangeOption) string {
		return strings.Join(take(-1, client.Range(ctx, holdfast.Prefix(p), options...), func(item holdfast.Item) string { return item.Key[len(p):] }), "")
	}
	equal(t, names(holdfast.Descending()), "edcba")
	equal(t, names(holdfast.Limit(3)), "abc")
	equal(t, names(holdfast.Descending(), holdfast.Limit(2), holdfast.KeysOnly()), "ed")
	equal(t, take(-1, client.Pages(ctx, holdfast.Prefix(p)), func(page holdfast.Page) int {
		must(client.DeleteRange(ctx, holdfast.Prefix(p)))
		return len(page.Items)
	}), []int{2, 2, 1})
	equal(t, must(client.Count(ctx, holdfast.Prefix(p))), 0)
}

func TestBoundsOfRangesHoldForAnyBytes(t *testing.T) {
	ctx, client, p := setUp(t)
	longest := p + strings.Repeat("k", 4096-len(p))
	for _, key := range []string{p + "\x7f\xff", p + "\x7f\xff\xff", p + "\x80", longest} {
		must(client.Put(ctx, key, nil))
	}
	equal(t, must(client.Count(ctx, holdfast.Prefix(p+"\x7f\xff"))), 2)
	equal(t, must(client.DeleteRange(ctx, holdfast.Key(longest))).Deleted, 1)
	equal(t, must(client.DeleteRange(ctx, holdfast.KeyRange{})).Deleted, 0)
}

// A prefix from an unset variable deleted all keys.
func TestDeleteRefusesAnEmptyPrefix(t *testing.T) {
	t.Parallel()
	ctx, client := withDeadline(t), holdfasttest.New(t, holdfasttest.Options{}).Client(t)
	for _, key := range []string{"a", "b", "\xff\xff"} {
		must(client.Put(ctx, key, nil))
	}
	unset := holdfast.OpDelete(holdfast.Prefix(""))
	fails(t, errorOf(client.DeleteRange(ctx, holdfast.Prefix(""))), holdfast.ErrBadRequest)
	fails(t, errorOf(client.Txn(ctx, holdfast.If().Then(unset))), holdfast.ErrBadRequest)
	fails(t, errorOf(client.Log("log").AppendWith(ctx, [][]byte{nil}, holdfast.WithOps(unset))), holdfast.ErrBadRequest)
	equal(t, must(client.Count(ctx, holdfast.Prefix(""))), 3)
	for _, named := range []holdfast.KeyRange{holdfast.Prefix("\xff"), holdfast.From("b"), holdfast.AllKeys()} {
		equal(t, must(client.DeleteRange(ctx, named)).Deleted, 1)
	}
}

func TestRangeFailsIfItsRevisionIsCompacted(t *testing.T) {
	t.Parallel()
	ctx, client := withDeadline(t), holdfasttest.New(t, holdfasttest.Options{}).Client(t)
	for _, key := range []string{"a", "b", "c"} {
		must(client.Put(ctx, key, make([]byte, 400<<10)))
	}
	var err error
	for _, err = range client.Pages(ctx, holdfast.AllKeys()) {
		must(client.Compact(ctx, must(client.Put(ctx, "c", nil))))
	}
	fails(t, err, holdfast.ErrCompacted)
}

// A compaction discarded changes that a stopped backup agent needed.
func TestCompactSparesTheChangesOfNamedReadersUnlessForced(t *testing.T) {
	t.Parallel()
	ctx, client := withDeadline(t), holdfasttest.New(t, holdfasttest.Options{}).Client(t)
	put := func() uint64 { return must(client.Put(ctx, "key", nil)) }
	read, unread := put(), put()
	check(client.CommitOffset(ctx, "backup", read))
	fails(t, errorOf(client.Compact(ctx, put())), holdfast.ErrConditionFailed)
	equal(t, must(client.Compact(ctx, unread)), unread)
	must(client.ForceCompact(ctx, put()))
	// The reader has lost its changes, and delays no further compaction.
	must(client.Compact(ctx, put()))
}

// Conditions compared counters only as bytes, so that a stock of 9 was above 10.
func TestCounterComparesNumbers(t *testing.T) {
	ctx, client, p := setUp(t)
	holds := func(relation holdfast.Relation, n int64) bool {
		return must(client.Txn(ctx, holdfast.If(holdfast.Counter(p, relation, n)))).Results[0].Held
	}
	equal(t, holds(holdfast.Equal, 0), true)
	must(client.Add(ctx, p, 9))
	equal(t, [3]bool{holds(holdfast.Greater, 10), holds(holdfast.Less, 10), holds(holdfast.Greater, -10)}, [3]bool{false, true, true})
	must(client.Put(ctx, p, []byte("nine")))
	fails(t, errorOf(client.Txn(ctx, holdfast.Require(holdfast.Counter(p, holdfast.Equal, 9)))), holdfast.ErrNotACounter)
}

func TestItemHasItsLifetime(t *testing.T) {
	ctx, client, p := setUp(t)
	session := must(client.NewSession(ctx, longTTL))
	must(client.Put(ctx, p+"ttl", nil, holdfast.WithTTL(time.Hour)))
	must(client.Put(ctx, p+"ephemeral", nil, holdfast.Ephemeral(session)))
	got := must(client.GetMany(ctx, []string{p + "ttl", p + "ephemeral"}))
	equal(t, time.Until(got[0].Expires).Round(time.Hour), time.Hour)
	equal(t, got[1].Session, session.ID())
	for _, ttl := range []time.Duration{0, -time.Hour} {
		_, err := client.Put(ctx, p+"ttl", nil, holdfast.WithTTL(ttl))
		fails(t, err, holdfast.ErrBadRequest)
	}
}

func TestHistoryEndsAtTheGivenRevision(t *testing.T) {
	ctx, client, p := setUp(t)
	first, deleted := must(client.Put(ctx, p, nil)), must(client.Delete(ctx, p)).Revision
	must(client.Put(ctx, p, nil))
	history := client.History(ctx, p, holdfast.AtRevision(deleted))
	equal(t, take(-1, history, func(c holdfast.Change) uint64 { return c.Revision }), []uint64{deleted, first})
}

func TestConcurrentUpdatesLoseNoChange(t *testing.T) {
	ctx, client, p := setUp(t)
	var group sync.WaitGroup
	for range 8 {
		group.Go(func() {
			check(client.Update(ctx, func(ctx context.Context, draft *holdfast.Draft) error {
				value, _, err := draft.Get(ctx, p)
				n, _ := strconv.Atoi(string(value))
				draft.Put(p, fmt.Append(nil, n+1))
				return err
			}))
		})
	}
	group.Wait()
	refused := errors.New("refused")
	fails(t, client.Update(ctx, func(_ context.Context, draft *holdfast.Draft) error {
		draft.Delete(p)
		return refused
	}), refused)
	equal(t, string(must(client.Get(ctx, p)).Value), "8")
}

// A draft whose first read had failed committed its later writes without any condition.
func TestFailedFirstReadMakesTheCommitAConflict(t *testing.T) {
	ctx, client, p := setUp(t)
	ended, cancel := context.WithCancel(ctx)
	cancel()
	for _, read := range []func(*holdfast.Draft) error{
		func(d *holdfast.Draft) error { _, _, err := d.Get(ended, p); return err },
		func(d *holdfast.Draft) error { _, err := d.Range(ended, holdfast.Prefix(p)); return err },
	} {
		draft := client.NewDraft()
		fails(t, read(draft), context.Canceled)
		draft.Put(p, nil)
		equal(t, must(draft.Commit(ctx)), false)
	}
	equal(t, must(client.Get(ctx, p)).Found, false)
}

func TestGetsAndPutsAllocateAtMostThreeTimes(t *testing.T) {
	client, value := connect(), make([]byte, 256)
	defer client.Close()
	// The count includes other goroutines, such as those that close the clients of earlier tests.
	fewest := func(call func()) float64 {
		return min(testing.AllocsPerRun(70, call), testing.AllocsPerRun(70, call), testing.AllocsPerRun(70, call))
	}
	puts := fewest(func() { must(client.Put(t.Context(), "allocations", value)) })
	gets := fewest(func() { must(client.Get(t.Context(), "allocations")) })
	if max(puts, gets) > 3 {
		t.Errorf("%v allocations per put, and %v per get", puts, gets)
	}
}
