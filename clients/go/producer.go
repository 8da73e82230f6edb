package holdfast

// This file has the producer. Each batch in flight has a goroutine, and an idle producer has none.
//
// Invariants:
//   - Batches get their sequence numbers, and are completed, in the order of their messages.
//   - At most producerWindow batches are in flight, counted from the oldest incomplete one.
//   - While the producer has an open batch, it also has a sealed one or a timer, whose end will send it.
//   - A producer with an incomplete batch is in its client's producerSet.
//   - A buffer is reused only after the last call that refers to it has returned.

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"hash/crc32"
	"slices"
	"sync"
	"time"

	"holdfast.invalid/holdfast/internal/packed"
)

const (
	// producerWindow is the number of a cursor's last writes that the cluster deduplicates.
	producerWindow = 5
	// producerBatchesMax limits the incomplete batches, and so the memory of a producer.
	producerBatchesMax     = producerWindow + 3
	producerBatchBytes     = 500 << 10
	producerTimeoutDefault = 2 * time.Minute
)

// ProducerOptions configures a [Producer]. The zero value is an unnamed producer.
type ProducerOptions struct {
	// Name makes the cluster store the count and a checksum of the producer's messages, so that a
	// successor can [Producer.Resume] after a crash. Opening a producer fences the earlier one with
	// the same name.
	Name string
	// Require has conditions that must hold for each batch, such as [Lock.Held].
	Require []Cond
	// Timeout limits the retries of each batch, during an outage or while the disk, the memory or a
	// quota is full. The default is 2 minutes.
	Timeout time.Duration
	// Linger makes an idle producer wait this long for further messages before it sends a batch. A
	// full batch, a flush and a close do not wait.
	Linger time.Duration
}

// Producer appends messages exactly once and in the order of the calls of [Producer.Send], also
// across failovers. It packs them into batches, and keeps several in flight. It is safe for
// concurrent use.
//
// The stored messages are always a prefix of the sent ones. If a batch fails, all later messages
// and calls fail with the same error, and the application must open a new producer.
type Producer struct {
	log          Log
	name         string
	requirements []Op
	timeout      time.Duration
	linger       time.Duration
	resumedCount uint64
	// A batch is sealed before it exceeds batchBytes, unless it has only one message.
	batchBytes, messageBytesMax int
	// builders has unused buffers, which the garbage collector frees when the producer is idle.
	builders sync.Pool

	mu    sync.Mutex
	epoch *producerEpoch
	// fingerprint covers the resumed messages, and the batches that have been sent.
	fingerprint fingerprint
	// open is nil, or the batch that takes new messages.
	open *producerBatch
	// sealed has the other incomplete batches, oldest first. The first inFlight have been sent.
	sealed   []*producerBatch
	inFlight int
	// room is nil, or is closed when a waiting Send should look again.
	room    chan struct{}
	failure *Error
	// unsent is the number of accepted messages that have failed.
	unsent int
	closed bool
}

// A producerEpoch is the state that belongs to one open of the producer's cursor.
type producerEpoch struct {
	cursor cursor
	// sequence counts the batches that were sent in this epoch, and progress all messages.
	sequence, progress uint64
	lastTurn           *turn
	// ctx ends when no further batch can succeed in this epoch.
	ctx    context.Context
	cancel context.CancelFunc
}

type producerBatch struct {
	producer *Producer
	// builder is nil once the batch is complete, so that receipts do not keep its memory.
	builder *packed.Builder
	// timer is nil, or seals the batch when the producer has lingered.
	timer *time.Timer
	// deadline is set when the batch is first sent.
	deadline time.Time
	// answered is set when the batch's call has returned first or err.
	answered bool
	first    uint64
	err      *Error
	// done is closed when first and err are final.
	done chan struct{}
}

// Receipt stands for a message that a producer has accepted. It can be copied or discarded.
type Receipt struct {
	batch *producerBatch
	index int
}

// NewProducer opens a producer. Call [Producer.Close] to learn whether all messages are stored.
func (l Log) NewProducer(ctx context.Context, options ProducerOptions) (*Producer, error) {
	if options.Timeout < 0 {
		return nil, notDone(ErrBadRequest, "the producer's timeout %v is negative", options.Timeout)
	}
	if options.Linger < 0 {
		return nil, notDone(ErrBadRequest, "the producer's linger time %v is negative", options.Linger)
	}
	p := &Producer{log: l.withoutSession(), name: options.Name, linger: options.Linger, timeout: cmp.Or(options.Timeout, producerTimeoutDefault)}
	opened, err := p.log.open(ctx, cursor{name: options.Name}, 0)
	if err != nil {
		return nil, err
	}
	bytesMax := opened.bytesMax
	for _, condition := range options.Require {
		condition.value = bytes.Clone(condition.value)
		p.requirements = append(p.requirements, Require(condition))
		bytesMax -= condition.bytes()
	}
	p.batchBytes, p.messageBytesMax = min(producerBatchBytes, bytesMax), max(bytesMax-packed.OverheadBytes, 0)
	p.resumedCount, p.epoch = opened.number, newProducerEpoch(options.Name, opened)
	if p.fingerprint, err = p.loadFingerprint(ctx); err != nil {
		return nil, err
	}
	return p, nil
}

func newProducerEpoch(name string, opened logWritten) *producerEpoch {
	e := &producerEpoch{cursor: cursor{name: name, epoch: opened.revision}, progress: opened.number}
	e.ctx, e.cancel = context.WithCancel(context.Background())
	return e
}

// MessageBytesMax returns the size of the largest message that [Producer.Send] accepts. A key and
// headers count toward it, with a few bytes for their lengths.
func (p *Producer) MessageBytesMax() int { return p.messageBytesMax }

// Send copies a message into a batch, and returns without waiting for the cluster. It waits only
// while the producer has about 2 MiB of unacknowledged messages.
//
// After an error, the message is not sent. The end of ctx and [ErrTooLarge] for an oversized message
// leave the producer usable. Neither affects the messages that Send has accepted.
func (p *Producer) Send(ctx context.Context, message []byte) (Receipt, error) {
	return p.send(ctx, message, nil)
}

// SendMessage is like [Producer.Send], for a message with a key and headers. An invalid header fails
// with [ErrBadRequest], and leaves the producer usable.
func (p *Producer) SendMessage(ctx context.Context, message Message) (Receipt, error) {
	if err := checkHeaders(message.Headers); err != nil {
		return Receipt{}, err
	}
	return p.send(ctx, message.Value, &message)
}

// send takes the key and the headers from metadata, unless that is nil.
func (p *Producer) send(ctx context.Context, value []byte, metadata *Message) (Receipt, error) {
	size := len(value)
	if metadata != nil {
		size += packed.MetadataBytes(metadata.Key, metadata.Headers)
	}
	if size > p.messageBytesMax {
		return Receipt{}, notDone(ErrTooLarge, "the message has %d bytes; the limit is %d", size, p.messageBytesMax)
	}
	if ctx.Err() != nil {
		return Receipt{}, contextError(ctx, NotDone, "room in the producer")
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.open == nil || p.open.builder.Bytes()+size+packed.OverheadBytes > p.batchBytes {
		if opened, err := p.openBatch(ctx); err != nil {
			return Receipt{}, err
		} else if opened {
			break
		}
	}
	receipt := Receipt{p.open, p.open.builder.Count()}
	if metadata == nil {
		p.open.builder.Add(value)
	} else {
		p.open.builder.AddWith(metadata.Key, metadata.Headers, value)
	}
	if len(p.sealed) == 0 {
		p.sealAfterLinger()
	}
	return receipt, nil
}

// Wait returns the position of the message once it is stored. The producer's timeout limits the
// wait. If ctx ends first, the message remains on its way, and Wait can be called again.
func (r Receipt) Wait(ctx context.Context) (position uint64, err error) {
	b := r.batch
	if b == nil {
		return 0, notDone(ErrBadRequest, "the receipt belongs to no message")
	}
	if !isClosed(b.done) {
		select {
		case <-b.done:
		case <-ctx.Done():
			return 0, contextError(ctx, Unknown, "a message to be stored")
		}
	}
	if b.err != nil {
		return 0, b.producer.report(b.err)
	}
	return b.first + uint64(r.index), nil
}

// Flush waits until all messages that were sent before the call are stored.
func (p *Producer) Flush(ctx context.Context) error {
	p.mu.Lock()
	p.seal()
	failure := p.failure
	var last Receipt
	if len(p.sealed) > 0 {
		last.batch = p.sealed[len(p.sealed)-1]
	}
	p.mu.Unlock()
	switch {
	case failure != nil:
		return p.report(failure)
	case last.batch == nil:
		return nil
	}
	_, err := last.Wait(ctx)
	return err
}

// Close makes later calls of Send fail with [ErrClosed], and flushes the producer. If ctx ends
// first, the accepted messages remain on their way, and [Client.Close] waits for them.
func (p *Producer) Close(ctx context.Context) error {
	p.stopAccepting()
	if err := p.Flush(ctx); err != nil {
		return err
	}
	p.mu.Lock()
	epoch := p.epoch
	isFirst := epoch.ctx.Err() == nil
	epoch.cancel()
	p.mu.Unlock()
	if isFirst && epoch.cursor.name == "" {
		// All messages are stored, and a cursor that remains expires within an hour.
		_ = p.log.change(ctx, logOp{tag: logForget, cursor: epoch.cursor})
	}
	return nil
}

func (p *Producer) stopAccepting() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	p.seal()
	p.wakeSenders()
}

func (p *Producer) unsentCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.unsent
}

// report returns the producer's failure for the application, so that the client need not.
func (p *Producer) report(failure *Error) error {
	p.log.kv.client.producers.remove(p)
	return failure.with(failure.Certainty)
}

// deliver runs the call of one batch.
func (p *Producer) deliver(ctx context.Context, b *producerBatch, op operation) {
	defer op.turn.end()
	ctx, cancel := context.WithDeadline(ctx, b.deadline)
	defer cancel()
	written, err := do(ctx, op, decodeLogWritten)
	p.mu.Lock()
	defer p.mu.Unlock()
	b.answered, b.first = true, written.number
	errors.As(err, &b.err)
	p.settle()
}

// reopen replaces the expired cursor of an unnamed producer, and sends its batches again.
func (p *Producer) reopen(deadline time.Time) {
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	opened, err := p.log.open(ctx, cursor{}, 0, shortage...)
	p.mu.Lock()
	defer p.mu.Unlock()
	if failure, ok := errors.AsType[*Error](err); ok {
		// Whatever the outcome of the open, no message is stored.
		p.fail(failure.with(NotDone))
		return
	}
	p.epoch, p.inFlight = newProducerEpoch("", opened), 0
	p.dispatch()
}

// The remaining methods require the mutex.

// openBatch seals the open batch and starts an empty one. If there is no room for that, it waits
// without the mutex and returns false, because another Send may have opened a batch meanwhile.
func (p *Producer) openBatch(ctx context.Context) (bool, error) {
	p.seal()
	switch {
	case p.failure != nil:
		return false, p.report(p.failure)
	case p.closed:
		return false, closedError("the producer is closed")
	case len(p.sealed) >= producerBatchesMax:
		return false, p.awaitRoom(ctx)
	case !p.log.kv.client.producers.add(p):
		return false, closedError("the client is closed")
	}
	builder, ok := p.builders.Get().(*packed.Builder)
	if !ok {
		builder = new(packed.Builder)
	}
	if len(p.sealed) > 1 {
		// Batches are filling up, so growing in steps would only add copies.
		builder.Grow(max(p.batchBytes, 0))
	}
	p.open = &producerBatch{producer: p, builder: builder, done: make(chan struct{})}
	return true, nil
}

func (p *Producer) awaitRoom(ctx context.Context) error {
	if p.room == nil {
		p.room = make(chan struct{})
	}
	room := p.room
	p.mu.Unlock()
	defer p.mu.Lock()
	select {
	case <-room:
		return nil
	case <-ctx.Done():
		return contextError(ctx, NotDone, "room in the producer")
	}
}

func (p *Producer) wakeSenders() {
	if p.room != nil {
		close(p.room)
		p.room = nil
	}
}

// seal ends the open batch, if there is one, and sends it as soon as the window allows.
func (p *Producer) seal() {
	if p.open != nil {
		if p.open.timer != nil {
			p.open.timer.Stop()
		}
		p.sealed, p.open = append(p.sealed, p.open), nil
		p.dispatch()
	}
}

// sealAfterLinger seals the open batch of an idle producer, at once or with a timer.
func (p *Producer) sealAfterLinger() {
	if b := p.open; p.linger == 0 || b != nil && b.builder.Bytes()+packed.OverheadBytes >= p.batchBytes {
		p.seal()
	} else if b != nil && b.timer == nil {
		b.timer = time.AfterFunc(p.linger, func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			if p.open == b {
				p.seal()
			}
		})
	}
}

func (p *Producer) dispatch() {
	for e := p.epoch; p.inFlight < min(len(p.sealed), producerWindow) && e.ctx.Err() == nil; p.inFlight++ {
		b := p.sealed[p.inFlight]
		if b.answered, b.err = false, nil; b.deadline.IsZero() {
			b.deadline = time.Now().Add(p.timeout)
		}
		e.progress += uint64(b.builder.Count())
		logOps := []logOp{
			{log: p.log.name, tag: logAdvance, cursor: e.cursor, sequence: e.sequence, number: e.progress},
			{log: p.log.name, tag: logAppend, batch: b.builder.Finish()},
		}
		if f := &p.fingerprint; f.known {
			// Only an unnamed producer dispatches a batch twice.
			f.checksum = crc32.Update(f.checksum, crc32.IEEETable, b.builder.Messages())
			logOps = append(logOps, logOp{log: p.log.name, tag: logSaveFingerprint, cursor: e.cursor, number: e.progress, checksum: f.checksum})
		}
		op := p.log.writeOperation(logWriteRequest{ops: p.requirements, logOps: logOps})
		op.turn, op.outlasts = newTurn(e.lastTurn), shortage
		e.sequence, e.lastTurn = e.sequence+1, op.turn
		go p.deliver(e.ctx, b, op)
	}
}

// settle completes the oldest batches that have their answers, and uses the room that they free.
func (p *Producer) settle() {
	for p.inFlight > 0 && p.sealed[0].answered {
		b := p.sealed[0]
		if b.err != nil {
			p.handleFailure(b)
			return
		}
		b.builder.Reset()
		p.builders.Put(b.builder)
		b.builder = nil
		close(b.done)
		p.sealed, p.inFlight = slices.Delete(p.sealed, 0, 1), p.inFlight-1
		p.wakeSenders()
	}
	if p.dispatch(); len(p.sealed) == 0 {
		p.sealAfterLinger()
	}
	if len(p.sealed) == 0 && p.open == nil {
		p.log.kv.client.producers.remove(p)
	}
}

// handleFailure ends the epoch after the oldest batch has failed. It acts only when the calls of the
// later batches have returned, which the cancellation makes them do at once.
func (p *Producer) handleFailure(oldest *producerBatch) {
	p.epoch.cancel()
	if slices.ContainsFunc(p.sealed[:p.inFlight], func(b *producerBatch) bool { return !b.answered }) {
		return
	}
	if p.epoch.cursor.name == "" && oldest.err.Code == ErrFenced && oldest.err.Certainty == NotDone {
		// The later batches are not stored either, because each requires its predecessor.
		go p.reopen(oldest.deadline)
	} else {
		p.fail(oldest.err)
	}
}

func (p *Producer) fail(failure *Error) {
	p.seal()
	for _, b := range p.sealed {
		p.unsent += b.builder.Count()
		b.builder, b.err = nil, failure
		close(b.done)
	}
	p.failure, p.sealed, p.inFlight = failure, nil, 0
	p.wakeSenders()
}
