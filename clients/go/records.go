package holdfast

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"strconv"
	"strings"
)

// positionDigits is the length of a position in a record's key.
const positionDigits = 20

// Record is an entry of a log. It is an ordinary key: the log's prefix, followed by the position
// as 20 digits.
type Record struct {
	// Position rises within a log in commit order. Positions can have gaps, and are not revisions.
	Position uint64
	Item
}

// RecordKey returns the key of a record, for example to delete the records before it.
func RecordKey(prefix string, position uint64) string {
	return fmt.Sprintf("%s%0*d", prefix, positionDigits, position)
}

// RecordPosition returns the position in a record's key, or false if the key is no record of the
// log.
func RecordPosition(prefix, key string) (uint64, bool) {
	digits, ok := strings.CutPrefix(key, prefix)
	position, err := strconv.ParseUint(digits, 10, 64)
	if !ok || len(digits) != positionDigits || err != nil {
		return 0, false
	}
	return position, true
}

// Append adds a record to the log under prefix, and returns its position. Call it on a [Session],
// so that a lost reply does not leave the outcome unknown.
//
// It fails with [ErrUnsupportedVersion] or [ErrUpgradePending] until all nodes support appends.
func (kv KV) Append(ctx context.Context, prefix string, value []byte, options ...PutOption) (uint64, error) {
	positions, err := kv.AppendBatch(ctx, prefix, [][]byte{value}, options...)
	if err != nil {
		return 0, err
	}
	return positions[0], nil
}

// AppendBatch atomically appends records, and returns their positions, which are consecutive. The
// records must fit into one transaction.
func (kv KV) AppendBatch(ctx context.Context, prefix string, values [][]byte, options ...PutOption) ([]uint64, error) {
	if len(values) == 0 {
		return nil, nil
	}
	ops := make([]Op, len(values))
	for i, value := range values {
		ops[i] = OpAppend(prefix, value, options...)
	}
	done, err := kv.Txn(ctx, ops...)
	if err != nil {
		return nil, err
	}
	positions := make([]uint64, len(values))
	for i, result := range done.Results {
		var ok bool
		if positions[i], ok = RecordPosition(prefix, result.Key); !ok {
			return nil, malformedReply(fmt.Errorf("%q is no record of the log %q", result.Key, prefix))
		}
	}
	return positions, nil
}

// Follow yields the records of a log whose positions are at least from, in order, and then waits
// for new ones. It yields each record once, across reconnects and compactions, but can miss one
// that is deleted before it is read. Other keys under the prefix are skipped.
//
// Only an error ends the sequence, such as the end of ctx, or an [ErrTimeout] if no node was
// reachable for [Config.Timeout]. To continue, follow from the last position plus 1.
func (c *Client) Follow(ctx context.Context, prefix string, from uint64) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		reader := recordReader{client: c, prefix: prefix, next: from}
		err := reader.read(ctx, yield)
		for errors.Is(err, ErrCompacted) {
			err = reader.read(ctx, yield)
		}
		if err != nil {
			yield(Record{}, err)
		}
	}
}

type recordReader struct {
	client *Client
	prefix string
	// next is the lowest position that may be yielded.
	next uint64
}

// read scans the log at one revision, and watches it from there. It returns nil if yield stops it.
func (r *recordReader) read(ctx context.Context, yield func(Record, error) bool) error {
	// The colon follows the digit 9.
	keys := Between(RecordKey(r.prefix, r.next), r.prefix+":")
	watcher := r.client.mirror(watchRequest{keys: keys, only: onlyPuts})
	defer watcher.Close()
	for event, err := range watcher.Events(ctx) {
		if err != nil {
			return err
		}
		position, ok := RecordPosition(r.prefix, event.Key)
		if !ok || position < r.next || event.Item == nil {
			continue
		}
		if !yield(Record{position, *event.Item}, nil) || position == math.MaxUint64 {
			break
		}
		r.next = position + 1
	}
	return nil
}
