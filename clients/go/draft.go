package holdfast

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"time"
)

const conflictBackoffMax = 250 * time.Millisecond

// Update runs a read-modify-write transaction. It calls change, and commits the draft if nothing
// that change has read was modified meanwhile. Otherwise it backs off and repeats both steps, so
// change should have no other effects. An error from change ends the update, and is returned.
//
// If conflicts continue until the timeout, Update fails with [ErrTimeout].
func (kv KV) Update(ctx context.Context, change func(context.Context, *Draft) error) error {
	ctx, cancel := kv.client.withTimeout(ctx)
	defer cancel()
	for conflicts := 1; ; conflicts++ {
		draft := kv.NewDraft()
		if err := change(ctx, draft); err != nil {
			return err
		}
		if committed, err := draft.Commit(ctx); committed || err != nil {
			return err
		}
		if !sleep(ctx, backoff(conflicts, conflictBackoffMax)) {
			return contextError(ctx, NotDone, "a commit without a conflict")
		}
	}
}

// Draft is an optimistic transaction, which reads at one revision and buffers its writes. Most
// programs use it through [KV.Update]. It is not safe for concurrent use.
//
// A failed read empties the draft and makes the next commit a conflict, so that an application that
// continues cannot commit half of a change.
type Draft struct {
	kv KV
	// revision is 0 before the first read.
	revision uint64
	// unchanged requires what the reads have seen.
	unchanged []Op
	// writes has nil for a deletion.
	writes map[string][]byte
	// additions has the numbered puts and the appends, which must not take effect twice.
	additions  []Op
	incomplete bool
	// failed has the operations of a commit that returned an error, and maybeDone whether any
	// attempt may have stored them.
	failed    []Op
	maybeDone bool
}

// NewDraft returns an empty draft.
func (kv KV) NewDraft() *Draft { return &Draft{kv: kv, writes: make(map[string][]byte)} }

// Get returns the value of a key, including the draft's own writes.
func (d *Draft) Get(ctx context.Context, key string) (value []byte, found bool, err error) {
	d.failed = nil
	if value, written := d.writes[key]; written {
		return bytes.Clone(value), value != nil, nil
	}
	got, err := d.kv.Get(ctx, key, AtRevision(d.revision))
	if err != nil {
		d.discard()
		return nil, false, err
	}
	d.revision = got.Revision
	d.requireUnchanged(key, got.ModRevision)
	return got.Value, got.Found, nil
}

// Range returns the values in a range by key, including the draft's own writes.
func (d *Draft) Range(ctx context.Context, keys KeyRange) (map[string][]byte, error) {
	d.failed = nil
	values := make(map[string][]byte)
	for page, err := range d.kv.Pages(ctx, keys, AtRevision(d.revision)) {
		if err != nil {
			d.discard()
			return nil, err
		}
		d.revision = page.Revision
		for _, item := range page.Items {
			values[item.Key] = item.Value
			d.requireUnchanged(item.Key, item.ModRevision)
		}
	}
	// The conditions on each key detect deletions, and this one detects new keys.
	d.unchanged = append(d.unchanged, Require(ModRevision(keys, Less, d.revision+1)))
	for key, value := range d.writes {
		if value == nil {
			delete(values, key)
		} else if keys.Contains(key) {
			values[key] = bytes.Clone(value)
		}
	}
	return values, nil
}

// Put sets a key at the commit.
func (d *Draft) Put(key string, value []byte) {
	d.failed, d.writes[key] = nil, append([]byte{}, value...)
}

// Delete deletes a key at the commit.
func (d *Draft) Delete(key string) { d.failed, d.writes[key] = nil, nil }

// PutNumbered creates a numbered key of prefix at the commit, as [KV.PutNumbered] does. The draft's
// own reads do not return the key, because it has no number yet.
func (d *Draft) PutNumbered(prefix string, value []byte) {
	d.failed, d.additions = nil, append(d.additions, OpPutNumbered(prefix, bytes.Clone(value)))
}

// LogAppend runs an [OpLogAppend] or an [OpLogAppendMessages] at the commit. If its
// [LogAppendOp.After] does not hold, the commit is a conflict. A draft cannot have both an append and
// a numbered key.
func (d *Draft) LogAppend(op LogAppendOp) { d.failed, d.additions = nil, append(d.additions, op) }

// Commit applies the writes atomically, and empties the draft. It returns false and changes nothing
// after a conflict; the application then starts again from its first read.
//
// After an error, a Commit that directly follows sends the same transaction again. If the outcome is
// unknown and the draft has a numbered key or an append, that Commit fails instead, so that no value
// is stored twice.
func (d *Draft) Commit(ctx context.Context) (bool, error) {
	ops, maybeDone, incomplete := d.failed, d.failed != nil && d.maybeDone, d.incomplete
	if all := traitsOf(ops); maybeDone && (all.numbered || all.appends) {
		return false, &Error{Code: ErrUnavailable, Message: "an earlier attempt of the commit may have stored its numbered keys or messages"}
	}
	if len(d.writes)+len(d.additions) > 0 {
		ops = d.ops()
	}
	*d = *d.kv.NewDraft()
	if incomplete || len(ops) == 0 {
		// Reads alone need no commit, because they have seen one revision.
		return !incomplete, nil
	}
	_, err := d.kv.Txn(ctx, ops...)
	failure, failed := errors.AsType[*Error](err)
	switch {
	case !failed || failure.Certainty == Done:
		return true, nil
	case failure.Code == ErrConditionFailed && !maybeDone:
		return false, nil
	case failure.Code == ErrConditionFailed:
		failure = &Error{Code: ErrUnavailable, Message: "the commit conflicts, possibly with its own earlier attempt"}
	case maybeDone:
		failure = failure.with(Unknown)
	}
	d.failed, d.maybeDone = ops, failure.Certainty == Unknown
	return false, failure
}

func (d *Draft) requireUnchanged(key string, modRevision uint64) {
	d.unchanged = append(d.unchanged, Require(ModRevision(Key(key), Equal, modRevision)))
}

func (d *Draft) discard() {
	*d = *d.kv.NewDraft()
	d.incomplete = true
}

func (d *Draft) ops() []Op {
	ops := d.unchanged
	for _, key := range slices.Sorted(maps.Keys(d.writes)) {
		if value := d.writes[key]; value != nil {
			ops = append(ops, OpPut(key, value))
		} else {
			ops = append(ops, OpDelete(Key(key)))
		}
	}
	return append(ops, d.additions...)
}
