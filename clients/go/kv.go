package holdfast

import (
	"context"
	"time"
)

// KV reads and writes keys. [Client] and [Session] embed it, and a function that works with either
// can take their field KV. The writes of a session's KV take effect exactly once.
//
// A key has 1 to 4,096 arbitrary bytes, and a value at most 1 MiB by default.
type KV struct {
	client *Client
	// session is nil for the client's own KV.
	session *Session
}

// Item is a key with its value and metadata.
type Item struct {
	Key   string
	Value []byte
	// CreateRevision and ModRevision are those of the key's first and latest write.
	CreateRevision, ModRevision uint64
	// Version counts the writes since the key's creation.
	Version uint64
	// Session is the ID of the session that owns an ephemeral key, and otherwise 0.
	Session uint64
	// Expires is zero unless the key has a TTL.
	Expires time.Time
}

// GetResult is the result of [KV.Get]. Its Item is zero unless the key was found.
type GetResult struct {
	Item
	Found bool
	// Revision is the revision that the read observed.
	Revision uint64
}

// Get reads a key. A missing key is not an error.
func (kv KV) Get(ctx context.Context, key string, options ...ReadOption) (GetResult, error) {
	got, err := do(ctx, kv.read(getRequest{readOptionsOf(options), key}), decodeGot)
	if got.Found {
		got.Key = key
	}
	return got, err
}

// A PutOption limits the lifetime of a key. Each put replaces the lifetime, so a put without an
// option makes the key permanent. Of several options, the last applies.
type PutOption struct{ life uint64 }

// WithTTL deletes the key after ttl, which is from 1 s to 10 years.
func WithTTL(ttl time.Duration) PutOption { return PutOption{timeBit | millis(ttl)} }

// Ephemeral deletes the key when the session ends.
func Ephemeral(session *Session) PutOption { return PutOption{session.id} }

// Put sets a key, and returns the revision of the write.
func (kv KV) Put(ctx context.Context, key string, value []byte, options ...PutOption) (uint64, error) {
	if len(options) > 0 {
		result, err := kv.Txn(ctx, OpPut(key, value, options...))
		return result.Revision, err
	}
	return do(ctx, kv.write(putRequest{key, value}), decodePutDone)
}

// DeleteResult is the result of [KV.Delete] and [KV.DeleteRange].
type DeleteResult struct {
	// Revision is that of the write, or the current revision if no key existed.
	Revision uint64
	// Deleted is the number of deleted keys.
	Deleted uint64
}

// Delete deletes a key. A missing key is not an error.
func (kv KV) Delete(ctx context.Context, key string) (DeleteResult, error) {
	return do(ctx, kv.write(deleteRequest{key}), decodeDeleted)
}

// DeleteRange atomically deletes any number of keys. It refuses an empty [Prefix].
func (kv KV) DeleteRange(ctx context.Context, keys KeyRange) (DeleteResult, error) {
	if err := keys.checkDelete(); err != nil {
		return DeleteResult{}, err
	}
	return do(ctx, kv.write(deleteRangeRequest{keys}), decodeDeleted)
}

// Expect is the condition of a compare-and-set. The zero value expects that the key is absent.
type Expect struct {
	tag      uint8
	value    []byte
	revision uint64
}

const expectValue, expectRevision = 1, 2

// ExpectAbsent expects that the key does not exist.
func ExpectAbsent() Expect { return Expect{} }

// ExpectValue expects that the key exists with this value.
func ExpectValue(value []byte) Expect { return Expect{tag: expectValue, value: value} }

// ExpectRevision expects that the key has this ModRevision, which is 0 for an absent key.
func ExpectRevision(revision uint64) Expect { return Expect{tag: expectRevision, revision: revision} }

// CompareResult is the result of [KV.CompareAndSet] and [KV.CompareAndDelete].
type CompareResult struct {
	// Swapped reports whether the expectation held. If it did not, nothing has changed.
	Swapped bool
	// Revision is that of the write, or the current revision.
	Revision uint64
	// ModRevision is that of the key afterwards, or 0 if it is absent.
	ModRevision uint64
}

// CompareAndSet sets a key only if it is as expected.
func (kv KV) CompareAndSet(ctx context.Context, key string, expect Expect, value []byte) (CompareResult, error) {
	return do(ctx, kv.write(compareRequest{key: key, expect: expect, value: value}), decodeCompared)
}

// CompareAndDelete deletes a key only if it is as expected.
func (kv KV) CompareAndDelete(ctx context.Context, key string, expect Expect) (CompareResult, error) {
	return do(ctx, kv.write(compareRequest{key: key, expect: expect, deletes: true}), decodeCompared)
}

// read returns the operation for a request that changes nothing.
func (kv KV) read(req request) operation {
	return operation{request: req, lane: kv.client.reads, scope: kv.client.open, largeReply: true}
}

// write returns the operation for a request that starts with an origin.
func (kv KV) write(req request) operation {
	if s := kv.session; s != nil {
		return operation{request: req, lane: kv.client.data, scope: s.ctx, effect: idempotent, session: s}
	}
	return operation{request: req, lane: kv.client.data, scope: kv.client.open, effect: unrepeatable}
}
