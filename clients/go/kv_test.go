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
