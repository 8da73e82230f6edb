package holdfast

import (
	"context"
	"errors"
	"iter"
	"math"
	"slices"
	"time"

	"holdfast.invalid/holdfast/internal/packed"
)

const (
	readMessagesDefault, readBytesDefault = 1000, 256 << 10
	// pollMax is how long a node delays the reply to a long poll.
	pollMax = 30 * time.Second
	// pollRetryPeriod is how long after its start the retries of a long poll still wait.
	pollRetryPeriod = time.Second
	// positionUnresolved is the position of a reader that has not found its start yet.
	positionUnresolved uint64 = math.MaxUint64
)

// LogStart is a place in a log. The zero value is the beginning.
type LogStart struct {
	tag    uint8
	number uint64
}

// The tags of a LogStart.
const (
	startBeginning = iota
	startPosition
	startTime
	startEnd
	startLast
)

// FromBeginning starts at the oldest retained message.
func FromBeginning() LogStart { return LogStart{} }

// FromPosition starts at the first message with this or a higher position; 0 is the beginning.
func FromPosition(position uint64) LogStart { return LogStart{startPosition, position} }

// FromTime starts at the first message that was stored in or after the millisecond of t. Reads fail
// with [ErrMessagesMissed] if such a message was discarded.
func FromTime(t time.Time) LogStart { return LogStart{startTime, uint64(max(t.UnixMilli(), 0))} }

// FromEnd starts after the message that is the last one while the reader is opened.
func FromEnd() LogStart { return LogStart{tag: startEnd} }

// FromLast starts n messages before [FromEnd], or at the beginning if the log retains fewer.
func FromLast(n uint64) LogStart { return LogStart{startLast, n} }

// LogEnd is a place in a log before which [Log.Messages] ends. The zero value is the log's end.
type LogEnd struct {
	// tag is startPosition or startTime, except in the zero value.
	tag    uint8
	number uint64
}

// BeforePosition ends before the first message with this or a higher position.
func BeforePosition(position uint64) LogEnd { return LogEnd(FromPosition(position)) }

// BeforeTime ends before the first message that was stored in or after the millisecond of t.
func BeforeTime(t time.Time) LogEnd { return LogEnd(FromTime(t)) }

// LogReader delivers each message of a [Log] or a [LogPrefix] once and in order, across failovers.
// It needs no Close, and is not safe for concurrent use.
//
// After an error, including the end of a context, the next call continues without a gap. If unread
// messages are gone, calls fail with [ErrMessagesMissed] until [LogReader.SkipMissed].
type LogReader struct {
	log                   Log
	messagesMax, bytesMax int
	// page has the messages that are not delivered yet.
	page logPage
	// request reads the page after that one.
	request  logReadRequest
	position uint64
	// atEnd is set if no message followed the last page.
	atEnd  bool
	missed bool
	// The running fetches of request. They outlive the call that started them, because a node cannot
	// cancel a long poll, and short calls would otherwise fill its limit of waiting requests.
	read, poll *fetch
	// ended is the error of a consumer's failed commit.
	ended error
	// openFailure is the error of NewReader, until a call has returned it.
	openFailure error
}

// A fetch reads one page in the background.
type fetch struct {
	*task
	cancel context.CancelFunc
	page   logPage
}

// NewReader returns a reader of the log. It contacts the cluster only for [FromEnd] and [FromLast],
// and then waits for up to [Config.Timeout]. If that fails, the reader's first call returns the
// error, and a later one uses the end that the log has by then. Use [Log.OpenReader] to pass a context.
func (l Log) NewReader(start LogStart) *LogReader {
	r := l.newReader(start)
	r.openFailure = r.fixEnd(context.Background())
	return r
}

// OpenReader is like [Log.NewReader], but fails if it cannot determine the end of the log.
func (l Log) OpenReader(ctx context.Context, start LogStart) (*LogReader, error) {
	r := l.newReader(start)
	if err := r.fixEnd(ctx); err != nil {
		return nil, err
	}
	return r, nil
}

// Messages yields the messages from start on, and never waits for new ones. The sequence ends at the
// earliest of ends, at the end of the log, or with an error. Without ends, it has every message that
// was acknowledged before the iteration began.
func (l Log) Messages(ctx context.Context, start LogStart, ends ...LogEnd) iter.Seq2[Message, error] {
	before, untilMs := uint64(math.MaxUint64), uint64(math.MaxUint64)
	for _, end := range ends {
		switch end.tag {
		case startPosition:
			before = min(before, end.number)
		case startTime:
			untilMs = min(untilMs, end.number)
		}
	}
	return func(yield func(Message, error) bool) {
		r := l.newReader(start)
		defer r.cancelFetches()
		var message Message
		// The test of the position avoids a read, which might report messages missed beyond the end.
		for r.position < before || r.position == positionUnresolved {
			if err := r.fill(ctx, false); err != nil {
				yield(Message{}, err)
				return
			}
			if len(r.page.batches) == 0 || r.page.batches[0].Position >= before || r.page.batches[0].TimeMs >= untilMs {
				return
			}
			// Another read after the last page could follow a busy log forever.
			if r.take(&message); !yield(message, nil) || r.atEnd && len(r.page.batches) == 0 {
				return
			}
		}
	}
}

func (l Log) newReader(start LogStart) *LogReader {
	r := &LogReader{log: l, messagesMax: readMessagesDefault, bytesMax: readBytesDefault, request: l.readRequest(start)}
	switch start.tag {
	case startPosition:
		r.position = start.number
	case startTime, startEnd, startLast:
		r.position = positionUnresolved
	}
	return r
}

// SetLimits limits the number and the total size of the messages that one call returns, by default
// to 1,000 and 256 KiB. A call returns one message even if that exceeds the limits, and never
// separates messages with equal positions.
func (r *LogReader) SetLimits(messages, bytes int) { r.messagesMax, r.bytesMax = messages, bytes }

// Next waits for at least one message. It has no default timeout while the log is idle, but fails
// with [ErrTimeout] if no node responds for [Config.Timeout] beyond a long poll of 31 s.
func (r *LogReader) Next(ctx context.Context) ([]Message, error) { return r.next(ctx, true) }

// TryNext is like [LogReader.Next], but does not wait for new messages. If it returns none, the
// reader has delivered all messages that were acknowledged before the call.
func (r *LogReader) TryNext(ctx context.Context) ([]Message, error) { return r.next(ctx, false) }

// Messages yields one message at a time, and waits for new ones. Only an error ends the sequence.
// After a break, the reader continues behind the last yielded message.
func (r *LogReader) Messages(ctx context.Context) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		var message Message
		for {
			if err := r.fill(ctx, true); err != nil {
				yield(Message{}, err)
				return
			}
			if r.take(&message); !yield(message, nil) {
				return
			}
		}
	}
}

// Position returns the position from which another reader continues after the delivered messages.
// Until a start that depends on a time or on the end is resolved, it is [math.MaxUint64], which is no
// valid start.
func (r *LogReader) Position() uint64 { return r.position }

// SkipMissed continues at the oldest retained message after [ErrMessagesMissed], and otherwise has
// no effect. The reader of a [LogPrefix] continues with the retained messages from its position on.
func (r *LogReader) SkipMissed() {
	if !r.missed {
		return
	}
	r.cancelFetches()
	r.missed, r.atEnd = false, false
	if r.request.isPrefix {
		r.request.skip = true
	} else {
		r.position, r.request.id, r.request.start = 0, 0, FromBeginning()
	}
}

// fixEnd replaces a start that depends on the end of the log with its current position.
func (r *LogReader) fixEnd(ctx context.Context) error {
	if tag := r.request.start.tag; tag != startEnd && tag != startLast {
		return nil
	}
	page, err := r.log.read(ctx, r.request)
	if failure, ok := errors.AsType[*Error](err); ok {
		failure.Message = "cannot determine the end of " + r.log.describe() + ": " + failure.Message
		return failure
	}
	r.accept(page)
	return nil
}

func (r *LogReader) next(ctx context.Context, wait bool) ([]Message, error) {
	if err := r.fill(ctx, wait); err != nil || len(r.page.batches) == 0 {
		return nil, err
	}
	messages := make([]Message, 0, r.page.countUpTo(min(max(r.messagesMax, 1), readMessagesDefault)))
	for bytes := 0; len(r.page.batches) > 0; {
		bytes += len(r.page.batches[0].Value) + len(r.page.batches[0].Metadata)
		isFull := len(messages) > 0 && (len(messages) >= r.messagesMax || bytes > r.bytesMax)
		if isFull && r.position > messages[len(messages)-1].Position {
			break
		}
		messages = slices.Grow(messages, 1)[:len(messages)+1]
		r.take(&messages[len(messages)-1])
	}
	return messages, nil
}

// take delivers the first message of the page into m, which saves a copy of that large struct.
func (r *LogReader) take(m *Message) {
	first := &r.page.batches[0]
	m.Position, m.Time, m.Value, m.Log = first.Position, time.UnixMilli(int64(first.TimeMs)), first.Value, first.log
	if first.Metadata != nil {
		m.Key, m.Headers = packed.Unpack[Header](first.Metadata)
	} else {
		m.Key, m.Headers = nil, nil
	}
	if r.page.advance(); len(r.page.batches) == 0 {
		r.position, r.page = r.page.next, logPage{}
	} else {
		// Under a prefix, the next message has the same position if its log is a restored copy.
		r.position = min(m.Position+1, r.page.batches[0].Position)
	}
}

// fill reads pages until one has a message or, without wait, until the reader has caught up.
func (r *LogReader) fill(ctx context.Context, wait bool) error {
	if r.ended != nil {
		return r.ended
	}
	if err := r.openFailure; err != nil {
		r.openFailure = nil
		return err
	}
	for ctx.Err() == nil {
		if len(r.page.batches) > 0 {
			return nil
		}
		polls := wait && r.atEnd && r.read == nil
		slot := &r.read
		if polls {
			slot = &r.poll
		}
		if f := *slot; f != nil && f.finished() && f.err != nil {
			// The error may be old, and another request repeats it if it is not.
			*slot = nil
		}
		// The page of an earlier call cannot prove that the reader has caught up.
		isFresh := *slot == nil
		if isFresh {
			*slot = r.startFetch(polls)
		}
		f := *slot
		select {
		case <-f.done:
		case <-ctx.Done():
			continue
		}
		*slot = nil
		if r.missed = errors.Is(f.err, ErrMessagesMissed); f.err != nil {
			return f.err
		}
		if r.accept(f.page); !wait && isFresh && r.atEnd {
			return nil
		}
	}
	return contextError(ctx, NotDone, "the messages of "+r.log.describe())
}

func (r *LogReader) accept(page logPage) {
	r.page, r.atEnd, r.position = page, !page.more, page.position()
	req, start := &r.request, FromPosition(page.next)
	// A running fetch stays valid if only the token is newer.
	if req.id != page.id || req.start != start || req.skip {
		r.cancelFetches()
	}
	req.id, req.token, req.start, req.skip = page.id, page.token, start, false
	if page.more {
		r.read = r.startFetch(false)
	}
}

func (r *LogReader) cancelFetches() {
	for _, f := range [...]*fetch{r.read, r.poll} {
		if f != nil {
			f.cancel()
		}
	}
	r.read, r.poll = nil, nil
}

func (r *LogReader) startFetch(polls bool) *fetch {
	log, req := r.log, r.request
	if polls {
		req.waitUntil = time.Now().Add(pollRetryPeriod)
	}
	ctx, cancel := context.WithCancel(context.Background())
	f := &fetch{cancel: cancel}
	f.task = startTask(func() (err error) {
		defer cancel()
		f.page, err = log.read(ctx, req)
		return err
	})
	return f
}

// Consumer is a [LogReader] whose position the cluster stores under a name. Once it is moved,
// forgotten or replaced by a newer consumer, its commits and its reads from the cluster fail with
// [ErrFenced], and a waiting call ends at once.
type Consumer struct {
	LogReader
	cursor cursor
	// commits is the sequence number of the next commit.
	commits uint64
}

// NewConsumer opens a consumer at its last commit, or at the beginning if the name is new. It does
// not create the log.
func (l Log) NewConsumer(ctx context.Context, name string) (*Consumer, error) {
	return l.NewConsumerFrom(ctx, name, FromBeginning())
}

// NewConsumerFrom is like [Log.NewConsumer], but opens a consumer with a new name at start.
func (l Log) NewConsumerFrom(ctx context.Context, name string, start LogStart) (*Consumer, error) {
	l, c := l.withoutSession(), cursor{isConsumer: true, name: name}
	position, err := l.positionOf(ctx, start)
	if errors.Is(err, ErrMessagesMissed) {
		// Only a new consumer has missed the messages, and position 1 makes its reads report that.
		position = 1
	} else if err != nil {
		return nil, err
	}
	opened, err := l.open(ctx, c, position)
	if err != nil {
		return nil, err
	}
	c.epoch = opened.revision
	reader := l.newReader(FromPosition(opened.number))
	reader.request.consumer = &c
	return &Consumer{LogReader: *reader, cursor: c}, nil
}

// Commit stores the position after the delivered messages, atomically with the changes in options.
// These changes therefore take effect exactly once for each message.
//
// A failed commit ends the consumer, whose later calls return the same error. Open a new one, which
// continues after the last commit that has taken effect. The exception is an [AtPosition] beyond the
// consumer's position, which fails with [ErrBadRequest] and leaves the consumer usable.
func (c *Consumer) Commit(ctx context.Context, options ...CommitOption) error {
	if c.ended != nil {
		return c.ended
	}
	advance := logOp{log: c.log.name, tag: logAdvance, cursor: c.cursor, sequence: c.commits, number: c.position}
	req := logWriteRequest{logOps: []logOp{advance}}
	for _, option := range options {
		option(&req)
	}
	if at := req.position; at != nil {
		if *at > c.position {
			return notDone(ErrBadRequest, "cannot commit position %d, because the consumer has only reached position %d", *at, c.position)
		}
		req.logOps[0].number = *at
	}
	c.commits++
	_, c.ended = c.log.write(ctx, req)
	return c.ended
}
