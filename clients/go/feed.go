package holdfast

// This file has the calls that decide how much history the cluster retains.

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"holdfast.invalid/holdfast/internal/wire"
)

// ReaderOffset is the stored position of a named reader of the change feed, which is a watch of
// [AllKeys].
type ReaderOffset struct {
	Name string
	// Revision is the last revision that the reader has consumed.
	Revision uint64
}

// CommitOffset records that a reader has consumed all changes up to revision; 0 removes the reader.
// The cluster retains a reader's unread history, within limits.
func (c *Client) CommitOffset(ctx context.Context, reader string, revision uint64) error {
	_, err := do(ctx, c.repeatable(keepPlaceRequest{reader, revision}), decodePlaceKept)
	return err
}

// Readers returns the offsets of all named readers.
func (c *Client) Readers(ctx context.Context) ([]ReaderOffset, error) {
	return do(ctx, c.read(readersRequest{}), decodeReaders)
}

// Compact discards the history below revision, and returns the oldest revision that is readable.
// It fails with [ErrConditionFailed] if a named reader, such as a backup agent, still needs a part
// of that history.
func (c *Client) Compact(ctx context.Context, revision uint64) (uint64, error) {
	if err := c.checkReaders(ctx, revision); err != nil {
		return 0, err
	}
	return c.ForceCompact(ctx, revision)
}

// ForceCompact is like [Client.Compact], but also discards the changes that named readers need.
func (c *Client) ForceCompact(ctx context.Context, revision uint64) (uint64, error) {
	return do(ctx, c.repeatable(numberRequest{wire.Compact, revision}), decodeCompacted)
}

// checkReaders fails if a named reader needs a retained revision below revision.
func (c *Client) checkReaders(ctx context.Context, revision uint64) error {
	readers, err := c.Readers(ctx)
	if errors.Is(err, ErrPermissionDenied) {
		// The compaction is refused too, with a more exact message.
		return nil
	}
	// Revision 1 is the empty store, and has no changes.
	next := func(r ReaderOffset) uint64 { return max(r.Revision+1, 2) }
	if readers = slices.DeleteFunc(readers, func(r ReaderOffset) bool { return next(r) >= revision }); len(readers) == 0 {
		return err
	}
	op := c.read(emptyRequest(wire.Figures))
	op.lane = c.data
	figures, err := do(ctx, op, decodeFigures)
	// A reader whose next revision is gone must start again in any case.
	readers = slices.DeleteFunc(readers, func(r ReaderOffset) bool { return next(r) < figures["feed_revision"] })
	if err != nil || len(readers) == 0 {
		return err
	}
	slowest := slices.MinFunc(readers, func(a, b ReaderOffset) int { return cmp.Compare(a.Revision, b.Revision) })
	return notDone(ErrConditionFailed, "the reader %q still needs the changes from revision %d on; compact at most to that revision, or use ForceCompact",
		slowest.Name, next(slowest))
}

// repeatable returns the operation for a write that is idempotent without a session.
func (c *Client) repeatable(req request) operation {
	return operation{request: req, lane: c.data, scope: c.open, effect: idempotent}
}
