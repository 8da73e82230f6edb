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

// Record is an ordinary key that consists of a prefix and a position as 20 digits. For a stream of
// messages, prefer a [Log], which is faster and has retention and consumers.
type Record struct {
	// Position rises within a log in commit order. Positions can have gaps, and are not revisions.
	Position uint64
	Item
}

// RecordKey returns the key of a record. To delete old records, use [KV.TrimRecords].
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

// TrimRecords deletes the records under prefix whose positions are below before, and returns their
// number. Unlike a range deletion, it spares all other keys, such as the records of a longer prefix.
//
// It deletes the oldest records first, in several transactions. After an error it returns the
// number that is known to be deleted, and can be called again.
func (kv KV) TrimRecords(ctx context.Context, prefix string, before uint64) (deleted uint64, err error) {
	keys, limit := Between(RecordKey(prefix, 0), RecordKey(prefix, before)), uint64(1000)
	for more := before > 0; more; {
		// Each page is read at the latest revision, which no compaction can remove.
		page, err := do(ctx, kv.read(scanRequest{keys: keys, keysOnly: true, limit: limit}), decodePage)
		if err != nil || len(page.Items) == 0 {
			return deleted, err
		}
		count, err := kv.deleteRecords(ctx, prefix, page.Items)
		if errors.Is(err, ErrTooLarge) && limit > 1 {
			limit /= 2
			continue
		} else if err != nil {
			return deleted, err
		}
		deleted += count
		keys.start = page.Items[len(page.Items)-1].Key + "\x00"
		more = (page.More || uint64(len(page.Items)) == limit) && keys.start < keys.end
	}
	return deleted, nil
}

// deleteRecords deletes the items that are records of prefix.
func (kv KV) deleteRecords(ctx context.Context, prefix string, items []Item) (deleted uint64, err error) {
	var ops []Op
	for _, item := range items {
		if _, ok := RecordPosition(prefix, item.Key); ok {
			ops = append(ops, OpDelete(Key(item.Key)))
		}
	}
	if len(ops) == 0 {
		return 0, nil
	}
	done, err := kv.Txn(ctx, ops...)
	for _, result := range done.Results {
		deleted += result.Deleted
	}
	return deleted, err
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
