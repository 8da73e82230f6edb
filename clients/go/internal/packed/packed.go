// Package packed implements the batches in which logs store their messages.
//
//	batch    := version: u8 (1), flags: u8, span_count, span[span_count], message*
//	span     := distance, count, age
//	message  := [0x80 0x00, length, metadata], length, value
//	metadata := key_length + 1 (0 for no key), key, (length, name, length, value)*
//
// The flags are 1 if a message has metadata, which is a key or headers, and otherwise 0.
//
// Numbers without a type are unsigned LEB128 varints of minimal length. A span stands for count
// messages at consecutive positions: the last one is distance below the batch's position, and all
// are age milliseconds older than the batch. The spans ascend without overlapping, their ages do
// not rise, and the last one has the distance 0 and the age 0.
//
// No input makes this package panic, and decoding allocates only for headers.
package packed

import (
	"encoding/binary"
	"errors"
	"slices"
)

// OverheadBytes is the most by which a batch of one message is longer than its value and its
// [MetadataBytes].
const OverheadBytes = 16

// headerBytesMax is the space for the header of a batch with one span and fewer than 2^35 messages.
const headerBytesMax = 10

const version, flagMetadata = 1, 1

// The reasons why bytes are not a batch.
var (
	ErrVersion  = errors.New("the batch does not start with version 1 and known flags")
	ErrNumber   = errors.New("the batch has a truncated or malformed number")
	ErrSpans    = errors.New("the batch has no messages, or its spans are out of order")
	ErrMessages = errors.New("the batch's messages do not match their count and their lengths")
	ErrMetadata = errors.New("a message of the batch has a malformed key or header")
)

// Builder packs messages into a batch of one span. The zero value is empty.
type Builder struct {
	// buf is empty, or has the space for the header followed by the messages.
	buf   []byte
	count int
	flags uint8
}

// Grow makes room for n more bytes.
func (b *Builder) Grow(n int) { b.buf = slices.Grow(b.buf, n) }

// Add copies a message without metadata into the batch.
func (b *Builder) Add(value []byte) {
	b.beginMessage()
	b.buf = append(appendNumber(b.buf, len(value)), value...)
}

// AddWith copies a message with its key and headers into the batch. A nil key is no key.
func (b *Builder) AddWith[H ~Header](key []byte, headers []H, value []byte) {
	if key != nil || len(headers) > 0 {
		b.flags = flagMetadata
	}
	b.beginMessage()
	b.buf = append(AppendPreamble(b.buf, key, headers, len(value)), value...)
}

func (b *Builder) beginMessage() {
	if b.count == 0 {
		b.buf = append(b.buf, make([]byte, headerBytesMax)...)
	}
	b.count++
}

// Count returns the number of messages.
func (b *Builder) Count() int { return b.count }

// Bytes returns an upper bound on the size of the batch.
func (b *Builder) Bytes() int { return len(b.buf) }

// Messages returns the section of the batch that has the encoded messages.
func (b *Builder) Messages() []byte { return b.buf[min(headerBytesMax, len(b.buf)):] }

// Finish returns the batch, which is valid until the next Add, or nil if it has no message.
func (b *Builder) Finish() []byte {
	if b.count == 0 {
		return nil
	}
	header := append(make([]byte, 0, headerBytesMax), version, b.flags, 1, 0)
	header = append(binary.AppendUvarint(header, uint64(b.count)), 0)
	batch := b.buf[headerBytesMax-len(header):]
	copy(batch, header)
	return batch
}

// Reset empties the builder, and keeps its memory.
func (b *Builder) Reset() { *b = Builder{buf: b.buf[:0]} }

// Cursor iterates over the messages of a valid batch.
type Cursor struct {
	// Position, TimeMs and Value describe the current message. Value refers to the batch.
	Position, TimeMs uint64
	Value            []byte
	// Metadata is nil, or the input for [Unpack].
	Metadata []byte

	batchPosition, batchTimeMs uint64
	spans, messages            []byte
	// left counts the messages after the current one in the batch, and spanLeft those in its span.
	left, spanLeft uint64
	hasMetadata    bool
}

type span struct{ distance, count, age uint64 }

// Open validates a batch with the given position and time, and returns a cursor at its first message.
func Open(batch []byte, position, timeMs uint64) (Cursor, error) {
	if len(batch) < 2 || batch[0] != version || batch[1] > flagMetadata {
		return Cursor{}, ErrVersion
	}
	spanCount, rest, ok := cutNumber(batch[2:])
	if !ok {
		return Cursor{}, ErrNumber
	}
	c := Cursor{batchPosition: position, batchTimeMs: timeMs, spans: rest, hasMetadata: HasMetadata(batch)}
	var last span
	for i := range spanCount {
		var s span
		if s, rest, ok = cutSpan(rest); !ok {
			return Cursor{}, ErrNumber
		}
		// The first message of the span is extent below the batch's position, and at least at 1.
		extent := s.distance + s.count - 1
		if s.count == 0 || extent < s.distance || extent >= position || i > 0 && (last.distance <= extent || last.age < s.age) {
			return Cursor{}, ErrSpans
		}
		// The sum cannot overflow, because the messages have distinct positions.
		c.left, last = c.left+s.count, s
	}
	if spanCount == 0 || last.distance != 0 || last.age != 0 {
		return Cursor{}, ErrSpans
	}
	c.messages = rest
	for range c.left {
		if c.hasMetadata {
			var metadata []byte
			if metadata, rest, ok = cutMetadata(rest); !ok || metadata != nil && !isValidMetadata(metadata) {
				return Cursor{}, ErrMetadata
			}
		}
		if _, rest, ok = cutValue(rest); !ok {
			return Cursor{}, ErrMessages
		}
	}
	if len(rest) > 0 {
		return Cursor{}, ErrMessages
	}
	c.Next()
	return c, nil
}

// Remaining returns the number of messages from the current one on.
func (c *Cursor) Remaining() int { return int(c.left) + 1 }

// Next moves to the next message. It returns false if the current one is the last.
func (c *Cursor) Next() bool {
	if c.left == 0 {
		return false
	}
	if c.spanLeft == 0 {
		var s span
		s, c.spans, _ = cutSpan(c.spans)
		c.Position, c.spanLeft = c.batchPosition-s.distance-s.count, s.count
		c.TimeMs = c.batchTimeMs - min(s.age, c.batchTimeMs)
	}
	if c.hasMetadata {
		c.Metadata, c.messages, _ = cutMetadata(c.messages)
	}
	c.Value, c.messages, _ = cutValue(c.messages)
	c.Position, c.left, c.spanLeft = c.Position+1, c.left-1, c.spanLeft-1
	return true
}

func cutNumber(data []byte) (number uint64, rest []byte, ok bool) {
	number, size := binary.Uvarint(data)
	if size <= 0 || size > 1 && data[size-1] == 0 {
		return 0, nil, false
	}
	return number, data[size:], true
}

// cutSpan checks only the last number, because a failure leaves no bytes for the next one.
func cutSpan(data []byte) (s span, rest []byte, ok bool) {
	s.distance, rest, _ = cutNumber(data)
	s.count, rest, _ = cutNumber(rest)
	s.age, rest, ok = cutNumber(rest)
	return s, rest, ok
}

func cutValue(data []byte) (value, rest []byte, ok bool) {
	length, rest, ok := cutNumber(data)
	if !ok {
		return nil, nil, false
	}
	return cut(rest, length)
}

// cut limits the capacity of the field, so that appending to it cannot change the next one.
func cut(data []byte, length uint64) (field, rest []byte, ok bool) {
	if length > uint64(len(data)) {
		return nil, nil, false
	}
	return data[:length:length], data[length:], true
}
