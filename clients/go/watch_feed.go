package holdfast

import (
	"context"
	"errors"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

// eventOverheadBytes is about the memory that an event needs besides its key and values.
const eventOverheadBytes = 200

// A feed is the goroutine that fills a watcher. It has one stream at a time, and opens each at the
// position after the last batch, so no event is lost or repeated.
type feed struct {
	*Watcher
	client *Client
	lane   *lane
	// request has the position after the last batch. It never waits for its first reply, so that a
	// healthy node answers at once and the default timeout applies.
	request watchRequest
	// answered is how many requests for progress have had their report.
	answered uint64
}

func (c *Client) newFeed(req watchRequest) *feed {
	w := &Watcher{progress: make(chan struct{}, 1), consumed: make(chan struct{}, 1)}
	if req.after != nil {
		w.position = *req.after
	}
	w.ctx, w.cancel = context.WithCancelCause(c.open)
	return &feed{Watcher: w, client: c, lane: c.watches.take(), request: req}
}

func (f *feed) release() { f.client.watches.put(f.lane) }

func (f *feed) operation(req request) operation {
	return operation{request: req, lane: f.lane, scope: f.ctx, largeReply: true}
}

// mirror delivers the current keys, and then runs the watch.
func (f *feed) mirror() {
	for scan, more := (scanRequest{keys: f.request.keys}), true; more; {
		page, err := do(context.Background(), f.operation(scan), decodePage)
		if err == nil {
			more = scan.advance(page)
			f.deliverPage(page, !more)
		}
		if err != nil && !f.report(err) || !f.awaitRoom() {
			f.release()
			return
		}
	}
	f.run(nil)
}

func (f *feed) deliverPage(page Page, last bool) {
	events := make([]Event, len(page.Items))
	for i := range page.Items {
		item := &page.Items[i]
		events[i] = Event{Revision: item.ModRevision, Key: item.Key, Item: item}
	}
	if last {
		f.deliver(batch{events: events, upto: Position{Revision: page.Revision}, milestone: true})
	} else {
		f.push(batch{events: events}.measured())
	}
}

// run follows streams, starting with s unless that is nil, until the watch fails or is closed.
func (f *feed) run(s *stream) {
	defer f.release()
	for failures := 0; ; {
		if s != nil {
			opened := time.Now()
			err := f.follow(s)
			if s.cancel(); err != nil {
				f.setError(err, true)
				return
			}
			if failures++; time.Since(opened) > time.Second || f.unreadBytes() > watchBytesMax {
				failures = 0
			}
		}
		if failures > 0 && !sleep(f.ctx, backoff(failures, reconnectBackoffMax)) || !f.awaitRoom() {
			return
		}
		var err error
		if s, err = f.open(context.Background(), loginGap); err != nil && !f.report(err) {
			return
		}
	}
}

func (f *feed) open(ctx context.Context, outlasts []Code) (*stream, error) {
	req, s := f.request, newStream()
	req.stream = true
	op := f.operation(req)
	op.stream, op.outlasts = s, outlasts
	first, err := do(ctx, op, decodeEvents)
	if err != nil {
		s.cancel()
		return nil, err
	}
	f.deliver(first)
	return s, nil
}

// follow delivers a stream's events until it ends, the watcher is full, or a frame is malformed.
func (f *feed) follow(s *stream) *Error {
	for ended := false; !ended && f.unreadBytes() <= watchBytesMax; {
		current, requests := uint64(0), f.answered
		select {
		case <-f.ctx.Done():
			return nil
		case <-s.ready:
		case <-f.progress:
			if requests = f.progressRequests(); requests == f.answered {
				continue
			}
			var ok bool
			if current, ok = ask(f.ctx, s.conn, emptyRequest(wire.WatchProgress), decodeWatchProgressed); !ok {
				signal(f.progress)
				return nil
			}
		}
		var bodies [][]byte
		bodies, ended = s.take()
		for _, body := range bodies {
			b, err := decodeFrame(wire.Events, body, decodeEvents)
			if err != nil {
				return malformedReply(err)
			}
			f.deliver(b)
		}
		if requests != f.answered && ended {
			// The node's answer covers only the streams that are still open.
			signal(f.progress)
		} else if requests != f.answered {
			f.answered = requests
			f.deliver(batch{upto: Position{Revision: current}, milestone: true, requests: requests})
		}
	}
	return nil
}

func (f *feed) deliver(b batch) {
	if after := f.request.after; after != nil && after.Compare(b.upto) > 0 {
		b.upto = *after
	}
	upto := b.upto
	f.request.after = &upto
	f.push(b.measured())
}

// report passes an error to the application, and returns whether the watch continues.
func (f *feed) report(err error) bool {
	failure, _ := errors.AsType[*Error](err)
	final := failure.Code != ErrTimeout && failure.Code != ErrUnauthenticated
	f.setError(failure, final)
	return !final && sleep(f.ctx, reconnectBackoffMax)
}

// awaitRoom waits while the watcher is full, and returns whether it is still open.
func (f *feed) awaitRoom() bool {
	for f.ctx.Err() == nil && f.unreadBytes() > watchBytesMax/2 {
		select {
		case <-f.consumed:
		case <-f.ctx.Done():
		}
	}
	return f.ctx.Err() == nil
}

func (b batch) measured() batch {
	b.bytes = eventOverheadBytes
	for _, event := range b.events {
		b.bytes += eventOverheadBytes + len(event.Key)
		for _, item := range [...]*Item{event.Item, event.Previous} {
			if item != nil {
				b.bytes += len(item.Value)
			}
		}
	}
	return b
}
