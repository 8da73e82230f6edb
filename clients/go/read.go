package holdfast

// This file has the options of reads, and the reads that take more than one request.

import (
	"context"
	"iter"
	"sync"
	"sync/atomic"
)

// A ReadOption chooses the state that a read observes. By default, a read is linearizable: it
// reflects every write that was acknowledged before it began.
type ReadOption func(readOptions) readOptions

type readOptions struct {
	stale    bool
	revision uint64
}

// AtRevision reads the state at a past revision; 0 is the latest. The read fails with
// [ErrCompacted] if that revision is no longer retained.
func AtRevision(revision uint64) ReadOption {
	return func(o readOptions) readOptions { return readOptions{o.stale, revision} }
}

// Stale reads the state of one node, which needs no quorum and may be arbitrarily old.
func Stale() ReadOption {
	return func(o readOptions) readOptions { return readOptions{true, o.revision} }
}

func readOptionsOf(options []ReadOption) (o readOptions) {
	for _, option := range options {
		o = option(o)
	}
	return o
}

// A RangeOption modifies the read of a range. Every [ReadOption] is one.
type RangeOption interface{ applyToScan(*scanRequest) }

type scanOption func(*scanRequest)

func (o scanOption) applyToScan(r *scanRequest) { o(r) }
func (o ReadOption) applyToScan(r *scanRequest) { r.readOptions = o(r.readOptions) }

// Descending reads a range from its last key to its first.
func Descending() RangeOption { return scanOption(func(r *scanRequest) { r.descending = true }) }

// KeysOnly omits the values.
func KeysOnly() RangeOption { return scanOption(func(r *scanRequest) { r.keysOnly = true }) }

// Limit reads at most n keys; 0 is no limit.
func Limit(n uint64) RangeOption { return scanOption(func(r *scanRequest) { r.limit = n }) }

// CreatedIn selects the keys whose CreateRevision is from first to last; 0 is unbounded.
func CreatedIn(first, last uint64) RangeOption {
	return scanOption(func(r *scanRequest) { r.created = [2]uint64{first, last} })
}

// ModifiedIn selects the keys whose ModRevision is from first to last; 0 is unbounded.
func ModifiedIn(first, last uint64) RangeOption {
	return scanOption(func(r *scanRequest) { r.modified = [2]uint64{first, last} })
}

func newScan(keys KeyRange, options []RangeOption) scanRequest {
	scan := scanRequest{keys: keys}
	for _, option := range options {
		option.applyToScan(&scan)
	}
	return scan
}

// advance makes the request continue after a page, and reports whether anything is left to read.
func (r *scanRequest) advance(page Page) bool {
	count := uint64(len(page.Items))
	if !page.More || r.limit != 0 && r.limit <= count {
		return false
	}
	if r.limit != 0 {
		r.limit -= count
	}
	r.revision = page.Revision
	if last := page.Items[count-1].Key; r.descending {
		r.keys = Between(r.keys.start, last)
	} else {
		r.keys.start = last + "\x00"
	}
	return true
}

// Page is a part of a range, of about 1 MiB at most.
type Page struct {
	Items []Item
	// Revision is the same for all pages of one range.
	Revision uint64
	// More reports whether the range has further keys.
	More bool
}

// Pages reads a range at one revision, and yields at least one page. Each page is requested when it
// is needed, with its own default timeout. An error ends the sequence.
func (kv KV) Pages(ctx context.Context, keys KeyRange, options ...RangeOption) iter.Seq2[Page, error] {
	first := newScan(keys, options)
	return func(yield func(Page, error) bool) {
		for scan := first; ; {
			page, err := do(ctx, kv.read(scan), decodePage)
			more := scan.advance(page)
			if !yield(page, err) || !more {
				return
			}
		}
	}
}

// Range is like [KV.Pages], but yields one item at a time.
func (kv KV) Range(ctx context.Context, keys KeyRange, options ...RangeOption) iter.Seq2[Item, error] {
	pages := kv.Pages(ctx, keys, options...)
	return func(yield func(Item, error) bool) {
		for page, err := range pages {
			if err != nil {
				yield(Item{}, err)
				return
			}
			for _, item := range page.Items {
				if !yield(item, nil) {
					return
				}
			}
		}
	}
}

// Count returns the number of keys in a range.
func (kv KV) Count(ctx context.Context, keys KeyRange, options ...ReadOption) (uint64, error) {
	return do(ctx, kv.read(countRequest{readOptionsOf(options), keys}), decodeCounted)
}

// GetMany reads any number of keys at one revision, and returns the results in the order of keys.
func (kv KV) GetMany(ctx context.Context, keys []string, options ...ReadOption) ([]GetResult, error) {
	const concurrency = 256
	results := make([]GetResult, len(keys))
	if len(keys) == 0 {
		return results, nil
	}
	var err error
	if results[0], err = kv.Get(ctx, keys[0], options...); err != nil {
		return nil, err
	}
	options = append([]ReadOption{}, options...)
	options = append(options, AtRevision(results[0].Revision))

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var (
		workers sync.WaitGroup
		taken   atomic.Int64
		failure sync.Once
	)
	for range min(concurrency, len(keys)-1) {
		workers.Go(func() {
			for i := taken.Add(1); i < int64(len(keys)); i = taken.Add(1) {
				var failed error
				if results[i], failed = kv.Get(ctx, keys[i], options...); failed != nil {
					failure.Do(func() { err = failed })
					cancel()
					return
				}
			}
		})
	}
	if workers.Wait(); err != nil {
		return nil, err
	}
	return results, nil
}

// Change is one version of a key.
type Change struct {
	Revision uint64
	// Item is nil for a deletion.
	Item *Item
}

// History yields the retained changes of a key, newest first. With [AtRevision], it omits the later
// changes. An error ends the sequence.
func (kv KV) History(ctx context.Context, key string, options ...ReadOption) iter.Seq2[Change, error] {
	o := readOptionsOf(options)
	first := historyRequest{stale: o.stale, key: key}
	if o.revision != 0 {
		first.before = o.revision + 1
	}
	return func(yield func(Change, error) bool) {
		for req, more := first, true; more; {
			page, err := do(ctx, kv.read(req), decodeHistoryPage)
			if err != nil {
				yield(Change{}, err)
				return
			}
			for _, change := range page.changes {
				if req.before = change.Revision; change.Item != nil {
					change.Item.Key = key
				}
				if !yield(change, nil) {
					return
				}
			}
			more = page.more
		}
	}
}
