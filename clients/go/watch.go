package holdfast

// This file has the application's side of a watch. The side of the connection is in watch_feed.go.

import (
	"cmp"
	"context"
	"iter"
	"sync"
	"time"
)

// watchBytesMax is about the size of unread events at which a watch pauses, until half are read.
const watchBytesMax = 4 << 20

// Event is a change to one key.
type Event struct {
	Revision uint64
	Key      string
	// Item is nil for a deletion.
	Item *Item
	// Previous is the key's earlier item, if it had one and the watch has [WithPrevious].
	Previous *Item
	// Time is accurate to 0.1 s. User is empty for anonymous and automatic changes. Both are zero
	// for the keys with which a mirror starts.
	Time time.Time
	User string
}

// Position is a point in the history: after Revision and that many Changes of the next revision.
type Position struct{ Revision, Changes uint64 }

// Compare returns -1, 0 or +1 if p is before, at or after q.
func (p Position) Compare(q Position) int {
	return cmp.Or(cmp.Compare(p.Revision, q.Revision), cmp.Compare(p.Changes, q.Changes))
}

// A WatchOption modifies a watch.
type WatchOption func(*watchRequest)

// After starts a watch after a position, such as a saved [Watcher.Position], instead of now.
func After(position Position) WatchOption { return func(r *watchRequest) { r.after = &position } }

// AfterRevision starts a watch with the changes that follow a revision, such as that of a read.
func AfterRevision(revision uint64) WatchOption { return After(Position{Revision: revision}) }

// OnlyPuts omits deletions.
func OnlyPuts() WatchOption { return func(r *watchRequest) { r.only = onlyPuts } }

// OnlyDeletes omits puts.
func OnlyDeletes() WatchOption { return func(r *watchRequest) { r.only = onlyDeletes } }

// WithPrevious includes each key's previous item.
func WithPrevious() WatchOption { return func(r *watchRequest) { r.previous = true } }

// WithoutValues omits the values.
func WithoutValues() WatchOption { return func(r *watchRequest) { r.keysOnly = true } }

// Watcher delivers the changes to a range in revision order, without gaps or duplicates, across
// reconnects and leader changes. It is safe for concurrent use, and must be closed.
//
// While about 4 MiB of events are unread, the watch pauses, and later resumes from the history.
type Watcher struct {
	// ctx ends when the watcher or its client is closed.
	ctx    context.Context
	cancel context.CancelCauseFunc
	// progress and consumed wake the feed.
	progress, consumed chan struct{}

	mu       sync.Mutex
	batches  []batch
	bytes    int
	position Position
	// requests counts the calls of RequestProgress.
	requests uint64
	// err follows the batches. Unless it is final, it is reported once, or until a node responds.
	err   *Error
	final bool
	// changed, if not nil, is closed when there is a new batch or error.
	changed chan struct{}
}

// A batch is the events of one reply.
type batch struct {
	events []Event
	// upto is the position after the events.
	upto  Position
	bytes int
	// milestone batches are delivered even without events, unless progress was requested since.
	milestone bool
	// requests is how many requests for progress a milestone answers.
	requests uint64
}

// Watch starts a watch, by default at the current revision. The context limits only the start,
// which fails with [ErrCompacted] or [ErrFutureRevision] if the given position is not available.
func (c *Client) Watch(ctx context.Context, keys KeyRange, options ...WatchOption) (*Watcher, error) {
	req := watchRequest{keys: keys}
	for _, option := range options {
		option(&req)
	}
	f := c.newFeed(req)
	s, err := f.open(ctx, nil)
	if err != nil {
		f.Close()
		f.release()
		return nil, err
	}
	go f.run(s)
	return f.Watcher, nil
}

// Mirror returns a watcher that delivers the current keys of a range as events, and then every
// later change, with no gap in between. The current keys take at least one batch, which may be
// empty, and [Watcher.Position] is zero until all of them have been delivered.
func (c *Client) Mirror(keys KeyRange) *Watcher {
	f := c.newFeed(watchRequest{keys: keys})
	go f.mirror()
	return f.Watcher
}

// Next waits for the next batch of events. The events of one revision are in one batch, unless they
// exceed 1 MiB or the revision changed more than 8,192 keys.
//
// The watch continues after ctx has ended, and after an [ErrTimeout] or an [ErrUnauthenticated],
// which mean that no node was reachable, or accepted the login, for [Config.Timeout]. Any other
// error is final. After [ErrCompacted], read the range again, or start a mirror.
func (w *Watcher) Next(ctx context.Context) ([]Event, error) { return w.next(ctx, false) }

// Events yields one event at a time, until the first error of [Watcher.Next]. The events that a
// loop does not consume stay with the watcher.
func (w *Watcher) Events(ctx context.Context) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		for {
			events, err := w.next(ctx, true)
			if err != nil {
				yield(Event{}, err)
				return
			}
			if len(events) > 0 && !yield(events[0], nil) {
				return
			}
		}
	}
}

// Position returns a position up to which all events have been delivered. It advances at the end of
// each batch, and while the range is idle. Pass it to [After] to resume, even in another process.
func (w *Watcher) Position() Position {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.position
}

// RequestProgress makes [Watcher.Next] return an empty batch, after all changes that were
// acknowledged before this call. Next returns no empty batch before that one, so several requests
// count as the last of them.
func (w *Watcher) RequestProgress() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests++
	signal(w.progress)
}

// Close ends the watch. Calls of Next then fail with [ErrClosed]. It always returns nil.
func (w *Watcher) Close() error {
	w.cancel(closedError("the watcher is closed"))
	return nil
}

func (w *Watcher) next(ctx context.Context, single bool) ([]Event, error) {
	for {
		if w.ctx.Err() != nil {
			return nil, causeOf(w.ctx).with(NotDone)
		}
		if ctx.Err() != nil {
			return nil, contextError(ctx, NotDone, "events")
		}
		events, changed, err := w.poll(single)
		if changed == nil {
			return events, err
		}
		select {
		case <-changed:
		case <-ctx.Done():
		case <-w.ctx.Done():
		}
	}
}

// poll returns events, an error, or a channel to wait for.
func (w *Watcher) poll(single bool) ([]Event, <-chan struct{}, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.batches) > 0 {
		isCurrent := w.batches[0].requests == w.requests
		if events := w.pop(single); len(events) > 0 || isCurrent {
			return events, nil, nil
		}
	}
	switch {
	case w.err != nil:
		err := w.err.with(NotDone)
		if !w.final {
			w.err = nil
		}
		return nil, nil, err
	case w.changed == nil:
		w.changed = make(chan struct{})
	}
	return nil, w.changed, nil
}

// pop requires the mutex.
func (w *Watcher) pop(single bool) []Event {
	first := &w.batches[0]
	events := first.events
	if single && len(events) > 1 {
		first.events = events[1:]
		return events[:1]
	}
	w.position, w.bytes = first.upto, w.bytes-first.bytes
	*first, w.batches = batch{}, w.batches[1:]
	signal(w.consumed)
	return events
}

func (w *Watcher) push(b batch) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.err = nil
	switch {
	case len(b.events) > 0 || b.milestone:
		w.batches, w.bytes = append(w.batches, b), w.bytes+b.bytes
		w.notify()
	case len(w.batches) > 0:
		w.batches[len(w.batches)-1].upto = b.upto
	default:
		w.position = b.upto
	}
}

func (w *Watcher) setError(err *Error, final bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.err, w.final = err, final
	w.notify()
}

func (w *Watcher) progressRequests() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.requests
}

func (w *Watcher) unreadBytes() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.bytes
}

// notify requires the mutex.
func (w *Watcher) notify() {
	if w.changed != nil {
		close(w.changed)
		w.changed = nil
	}
}
