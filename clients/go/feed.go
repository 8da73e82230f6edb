package holdfast

// This file has the calls that decide how much history the cluster retains.

import (
	"context"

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
func (c *Client) Compact(ctx context.Context, revision uint64) (uint64, error) {
	return do(ctx, c.repeatable(numberRequest{wire.Compact, revision}), decodeCompacted)
}

// repeatable returns the operation for a write that is idempotent without a session.
func (c *Client) repeatable(req request) operation {
	return operation{request: req, lane: c.data, scope: c.open, effect: idempotent}
}
