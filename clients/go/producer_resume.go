package holdfast

// This file lets a named producer recognize its input. With each batch, the producer stores the
// CRC-32 of all messages under its name, each encoded as in a batch.

import (
	"context"
	"hash/crc32"
	"iter"

	"holdfast.invalid/holdfast/internal/packed"
)

// A fingerprint identifies the messages that a named producer has stored.
type fingerprint struct {
	checksum uint32
	// known is false for a count that a client of protocol version 10 has stored.
	known bool
}

// ResumedCount returns the number of messages that were stored under the producer's name when it
// was opened. It is 0 without a name. Use [Producer.Resume] to skip them.
func (p *Producer) ResumedCount() uint64 { return p.resumedCount }

// Resume consumes the first [Producer.ResumedCount] messages of input, and returns the rest, which
// the caller must range over once. It fails with [ErrConditionFailed] if input has fewer messages,
// or if they are not the stored ones. Call it before the first [Producer.Send].
//
// Clients before 0.2.0 stored no checksum. After such a client, Resume checks only the count.
func (p *Producer) Resume(input iter.Seq[[]byte]) (rest iter.Seq[[]byte], err error) {
	return p.resume(input, func(value []byte) Message { return Message{Value: value} })
}

// ResumeMessages is like [Producer.Resume], for messages with keys and headers, which it checks too.
func (p *Producer) ResumeMessages(input iter.Seq[Message]) (rest iter.Seq[Message], err error) {
	return p.resume(input, func(message Message) Message { return message })
}

func (p *Producer) resume[M any](input iter.Seq[M], asMessage func(M) Message) (iter.Seq[M], error) {
	next, stop := iter.Pull(input)
	if err := p.skipStored(next, asMessage); err != nil {
		stop()
		return nil, err
	}
	return func(yield func(M) bool) {
		defer stop()
		for message, ok := next(); ok && yield(message); message, ok = next() {
		}
	}, nil
}

func (p *Producer) skipStored[M any](next func() (M, bool), asMessage func(M) Message) error {
	const advice = "resume with the same input, or use another producer name for a new one"
	var checksum uint32
	var preamble []byte
	for skipped := range p.resumedCount {
		message, ok := next()
		if !ok {
			return notDone(ErrConditionFailed, "producer %q has stored %d messages in log %q, but the input has only %d; %s",
				p.name, p.resumedCount, p.log.name, skipped, advice)
		}
		m := asMessage(message)
		preamble = packed.AppendPreamble(preamble[:0], m.Key, m.Headers, len(m.Value))
		checksum = crc32.Update(checksum, crc32.IEEETable, preamble)
		checksum = crc32.Update(checksum, crc32.IEEETable, m.Value)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.epoch.sequence > 0:
		return notDone(ErrBadRequest, "the producer has already sent messages; call Resume before Send")
	case p.fingerprint.known && p.fingerprint.checksum != checksum:
		return notDone(ErrConditionFailed, "the first %d messages of the input differ from those that producer %q has stored in log %q; %s",
			p.resumedCount, p.name, p.log.name, advice)
	}
	p.fingerprint = fingerprint{checksum, true}
	return nil
}

// loadFingerprint returns the fingerprint of the resumed messages.
func (p *Producer) loadFingerprint(ctx context.Context) (fingerprint, error) {
	if p.name == "" || p.resumedCount == 0 {
		return fingerprint{known: p.name != ""}, nil
	}
	page, err := p.log.producerPage(ctx, Key(p.name))
	if err != nil {
		return fingerprint{}, err
	}
	if len(page.producers) == 0 || page.producers[0].Count != p.resumedCount {
		return fingerprint{}, notDone(ErrFenced, "producer %q of log %q was replaced or forgotten while it opened", p.name, p.log.name)
	}
	return page.producers[0].fingerprint, nil
}
