package holdfast

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

// Log is a named sequence of messages. Their positions rise in commit order, and can have gaps. The
// first write creates the log, and until then it reads as empty. A Log is safe for concurrent use.
//
// The name of a log, a producer or a consumer has 1 to 255 bytes of UTF-8 without control
// characters. Until all nodes run release 0.2.0 or later, some calls fail with
// [ErrUnsupportedVersion] or [ErrUpgradePending].
type Log struct {
	kv   KV
	name string
	// readsPrefix is set inside a LogPrefix, whose consumers this log stores.
	readsPrefix bool
}

// LogStatus is the size, retention and consumers of a log.
type LogStatus struct {
	Name string
	// First is the position at which the retained messages begin, or 0 if there are none.
	First uint64
	// Last is the position of the last appended message, even if it is trimmed, or 0.
	Last uint64
	// Messages is the number of retained messages, and Bytes the size of their batches.
	Messages, Bytes uint64
	Retention       Retention
	// Restoring reports whether an unfinished restore makes the log unavailable.
	Restoring bool
	// Producers is the number of named producers.
	Producers uint64
	// Consumers is sorted by name.
	Consumers []ConsumerStatus
}

// ConsumerStatus is the committed progress of a consumer.
type ConsumerStatus struct {
	Name string
	// Position is where the consumer continues, and Lag the number of retained messages from there.
	Position, Lag uint64
	// Missed reports whether messages that the consumer had not committed were discarded.
	Missed bool
	// LagTime is the age of the oldest retained message that the consumer has not committed, or 0.
	LagTime time.Duration
}

// ProducerStatus is the progress of a named producer.
type ProducerStatus struct {
	Name string
	// Count is the number of messages that were stored under the name.
	Count uint64
}

// Retention has the limits beyond which the cluster trims a log, in whole extents and regardless of
// its consumers. In a [LogStatus], 0 is no limit. In [Log.Retain], 0 keeps the current limit.
type Retention struct {
	// Age is how long a message is retained at least.
	Age time.Duration
	// Bytes limits the size of the log. The newest batch is retained even if it is larger.
	Bytes uint64
}

// Unlimited removes a limit in [Log.Retain], as the Age or the Bytes of a [Retention].
const Unlimited = math.MaxInt64

// Log returns the log with this name, without contacting the cluster. The writes of a session's log
// take effect exactly once. Its producers, readers and consumers do not depend on the session.
func (kv KV) Log(name string) Log { return Log{kv: kv, name: name} }

// Logs lists the logs whose names are in a range, sorted by name. A long list takes several
// requests, and is then not a snapshot of one revision.
func (kv KV) Logs(ctx context.Context, names KeyRange) ([]LogStatus, error) {
	var logs []LogStatus
	for {
		list, err := do(ctx, kv.read(logListRequest{names}), decodeLogList)
		if err != nil {
			return nil, err
		}
		if logs = append(logs, list.logs...); !list.more {
			return logs, nil
		}
		names.start = logs[len(logs)-1].Name + "\x00"
	}
}

// Name returns the log's name.
func (l Log) Name() string { return l.name }

// A CommitOption adds changes that are atomic with a consumer's commit or with an append.
type CommitOption func(*logWriteRequest)

// WithOps adds operations, such as [Require], [OpPut] and [OpLogAppend]. They cannot include [If],
// reads, [OpPutNumbered] or [OpPutSequential]. Their appends follow the write's other appends.
func WithOps(ops ...Op) CommitOption {
	return func(r *logWriteRequest) { r.ops = append(r.ops, ops...) }
}

// WithAppend appends messages to a log. Without messages, it has no effect.
func WithAppend(log string, messages ...[]byte) CommitOption {
	return func(r *logWriteRequest) {
		if len(messages) > 0 {
			r.add(OpLogAppend(log, messages...))
		}
	}
}

// WithAppendMessages is like [WithAppend], for messages with keys and headers.
func WithAppendMessages(log string, messages ...Message) CommitOption {
	return func(r *logWriteRequest) {
		if len(messages) > 0 {
			r.add(OpLogAppendMessages(log, messages...))
		}
	}
}

// AtPosition makes [Consumer.Commit] store this position instead of the consumer's own, which it
// must not exceed. The position after a message is the message's own plus 1. The running consumer
// does not rewind. An append does not accept this option.
func AtPosition(position uint64) CommitOption {
	return func(r *logWriteRequest) { r.position = &position }
}

// An AppendOption modifies [Log.AppendWith] and [Log.AppendMessages]. Every [CommitOption] is one.
type AppendOption interface{ applyToAppend(*logWriteRequest) }

type expectLast uint64

func (o CommitOption) applyToAppend(r *logWriteRequest) { o(r) }
func (o expectLast) applyToAppend(r *logWriteRequest)   { r.logOps[0].last = (*uint64)(&o) }

// ExpectLast fails the append with [ErrConditionFailed] unless the last message that was appended
// to the log has this position. Position 0 expects that the log has never had a message.
// [LastPositionOf] returns the actual position from the error.
func ExpectLast(position uint64) AppendOption { return expectLast(position) }

// Append atomically appends one or more messages at consecutive positions, and returns the first
// position. Together they must fit into a value. Use a [Producer] for a stream of messages.
func (l Log) Append(ctx context.Context, messages ...[]byte) (first uint64, err error) {
	return l.AppendWith(ctx, messages)
}

// AppendWith is like [Log.Append], with conditions or further changes.
func (l Log) AppendWith(ctx context.Context, messages [][]byte, options ...AppendOption) (first uint64, err error) {
	return l.append(ctx, OpLogAppend(l.name, messages...), options)
}

// AppendMessages is like [Log.AppendWith], for messages with keys and headers.
func (l Log) AppendMessages(ctx context.Context, messages []Message, options ...AppendOption) (first uint64, err error) {
	return l.append(ctx, OpLogAppendMessages(l.name, messages...), options)
}

func (l Log) append(ctx context.Context, op LogAppendOp, options []AppendOption) (first uint64, err error) {
	var req logWriteRequest
	req.add(op)
	for _, option := range options {
		option.applyToAppend(&req)
	}
	if req.position != nil {
		return 0, notDone(ErrBadRequest, "AtPosition applies only to a commit; use ExpectLast for an append")
	}
	written, err := l.write(ctx, req)
	return written.number, err
}

// Status returns the status of the log, or nil if it does not exist.
func (l Log) Status(ctx context.Context) (*LogStatus, error) {
	logs, err := l.kv.Logs(ctx, Key(l.name))
	if len(logs) == 0 {
		return nil, err
	}
	return &logs[0], nil
}

// Producers lists the named producers, sorted by name, without fencing them.
func (l Log) Producers(ctx context.Context) ([]ProducerStatus, error) {
	var producers []ProducerStatus
	for names := AllKeys(); ; {
		page, err := l.producerPage(ctx, names)
		if err != nil {
			return nil, err
		}
		for _, p := range page.producers {
			producers = append(producers, p.ProducerStatus)
		}
		if !page.more {
			return producers, nil
		}
		names.start = producers[len(producers)-1].Name + "\x00"
	}
}

// Trim discards the messages whose positions are below before.
func (l Log) Trim(ctx context.Context, before uint64) error {
	return l.change(ctx, logOp{tag: logTrim, number: before})
}

// Retain sets the retention limits that are not 0, and applies them at once. It keeps a limit that
// is 0, and removes one that is [Unlimited].
func (l Log) Retain(ctx context.Context, retention Retention) error {
	switch {
	case retention.Age < 0:
		return notDone(ErrBadRequest, "the retention age %v is negative; use Unlimited to remove the limit", retention.Age)
	case retention == Retention{}:
		return notDone(ErrBadRequest, "the retention has no limit to change; set Age or Bytes, to Unlimited to remove a limit")
	case retention.Age == 0 || retention.Bytes == 0:
		return l.change(ctx, logOp{tag: logLimit, retention: retention})
	}
	return l.change(ctx, logOp{tag: logRetain, retention: retention})
}

// Delete deletes the log with its retention and producers. A reader or consumer with unread
// messages gets [ErrMessagesMissed], even if the log is created again. A missing log is not an error.
func (l Log) Delete(ctx context.Context) error { return l.change(ctx, logOp{tag: logDelete}) }

// MoveConsumer sets the position of a consumer, and fences its running instance.
func (l Log) MoveConsumer(ctx context.Context, name string, to LogStart) error {
	position, err := l.positionOf(ctx, to)
	if err != nil {
		return err
	}
	return l.change(ctx, logOp{tag: logMove, cursor: cursor{name: name}, number: position})
}

// ForgetConsumer deletes the position of a consumer, and fences its running instance.
func (l Log) ForgetConsumer(ctx context.Context, name string) error {
	return l.change(ctx, logOp{tag: logForget, cursor: cursor{isConsumer: true, name: name}})
}

// ForgetProducer deletes the message count of a named producer, and fences its running instance.
func (l Log) ForgetProducer(ctx context.Context, name string) error {
	return l.change(ctx, logOp{tag: logForget, cursor: cursor{name: name}})
}

// withoutSession returns the log for producers and consumers, whose cursors deduplicate writes.
func (l Log) withoutSession() Log {
	l.kv = l.kv.client.KV
	return l
}

// positionOf returns the position that stands for start in a move or an open.
func (l Log) positionOf(ctx context.Context, start LogStart) (uint64, error) {
	switch start.tag {
	case startPosition:
		if start.number == positionUnresolved {
			return 0, notDone(ErrBadRequest, "%d is the position of a reader whose start is not resolved; use FromEnd for the end", start.number)
		}
	case startEnd:
		return math.MaxUint64, nil
	case startTime, startLast:
		page, err := l.read(ctx, l.readRequest(start))
		return page.position(), err
	}
	return start.number, nil
}

// open starts a new epoch of a cursor, and a new consumer at position. The revision in the reply is
// the epoch.
func (l Log) open(ctx context.Context, c cursor, position uint64, outlasts ...Code) (logWritten, error) {
	open := logOp{log: l.name, tag: logOpen, cursor: c, number: position}
	if position != 0 {
		open.tag = logOpenAt
	}
	op := l.writeOperation(logWriteRequest{logOps: []logOp{open}})
	op.outlasts = outlasts
	return do(ctx, op, decodeLogWritten)
}

func (l Log) change(ctx context.Context, op logOp) error {
	op.log = l.name
	_, err := l.write(ctx, logWriteRequest{logOps: []logOp{op}})
	return err
}

func (l Log) write(ctx context.Context, req logWriteRequest) (logWritten, error) {
	all := traitsOf(req.ops)
	switch invalid := cmp.Or(req.invalid, all.invalid); {
	case invalid != nil:
		return logWritten{}, invalid
	case all.reads || all.numbered || all.sequential || all.depth > 0:
		return logWritten{}, notDone(ErrBadRequest, "a write of a log cannot have If, a read, OpPutNumbered or OpPutSequential")
	case all.appends:
		req.moveAppends()
	}
	return do(ctx, l.writeOperation(req), decodeLogWritten)
}

func (l Log) writeOperation(req logWriteRequest) operation {
	op := l.kv.write(req)
	op.needsV11 = traitsOf(req.ops).needsV11 || slices.ContainsFunc(req.logOps, logOp.needsV11)
	if req.isRepeatable() {
		op.effect = idempotent
	}
	return op
}

func (l Log) readRequest(start LogStart) logReadRequest {
	if l.readsPrefix {
		return logReadRequest{log: LogPrefix{l}.Prefix(), isPrefix: true, start: start}
	}
	return logReadRequest{log: l.name, start: start}
}

// describe names what the log's readers read, for an error.
func (l Log) describe() string {
	if l.readsPrefix {
		return "the logs " + l.name
	}
	return "log " + l.name
}

func (l Log) read(ctx context.Context, req logReadRequest) (logPage, error) {
	op, client := l.kv.read(req), l.kv.client
	op.needsV11 = req.kind() != wire.LogRead || req.start.tag == startLast
	if op.waits = !req.waitUntil.IsZero(); op.waits {
		op.lane = client.watches.take()
		defer client.watches.put(op.lane)
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, req.waitUntil.Add(pollMax).Add(client.timeout))
		defer cancel()
	}
	return do(ctx, op, req.decodePage)
}

func (l Log) producerPage(ctx context.Context, names KeyRange) (producerPage, error) {
	op := l.kv.read(logProducersRequest{l.name, names})
	op.needsV11 = true
	return do(ctx, op, decodeProducerPage)
}
