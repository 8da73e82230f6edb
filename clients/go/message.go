package holdfast

import (
	"time"
	"unicode/utf8"

	"holdfast.invalid/holdfast/internal/packed"
)

// Message is a message of a [Log]. A write stores its Value, Key and Headers, and ignores the other
// fields, so a received message can be written again as a copy.
//
// The slices of a received message share their memory with the other messages of its batch. Clone
// them to keep only a few.
type Message struct {
	Position uint64
	// Time is when the cluster stored the message.
	Time  time.Time
	Value []byte
	// Key is nil if the message has none. An empty key that is not nil is stored as a key.
	Key []byte
	// Headers keep their order, and their names may repeat.
	Headers []Header
	// Log is the name of the log that the message was read from.
	Log string
}

// Header is a named value that accompanies a [Message].
type Header struct {
	// Name must be UTF-8.
	Name  string
	Value []byte
}

// lengthBytesUsual is the most that the length of a value below 2 MiB takes in a batch.
const lengthBytesUsual = 3

// packValues returns the batch of messages that have only values, or nil if there are none.
func packValues(values [][]byte) []byte {
	size := packed.OverheadBytes
	for _, value := range values {
		size += lengthBytesUsual + len(value)
	}
	var builder packed.Builder
	builder.Grow(size)
	for _, value := range values {
		builder.Add(value)
	}
	return builder.Finish()
}

// packMessages returns the batch of the messages, or nil if there are none.
func packMessages(messages []Message) ([]byte, error) {
	size := packed.OverheadBytes
	for i := range messages {
		m := &messages[i]
		if err := checkHeaders(m.Headers); err != nil {
			return nil, err
		}
		size += packed.MetadataBytes(m.Key, m.Headers) + lengthBytesUsual + len(m.Value)
	}
	var builder packed.Builder
	builder.Grow(size)
	for i := range messages {
		builder.AddWith(messages[i].Key, messages[i].Headers, messages[i].Value)
	}
	return builder.Finish(), nil
}

func checkHeaders(headers []Header) error {
	for _, header := range headers {
		if !utf8.ValidString(header.Name) {
			return notDone(ErrBadRequest, "the header name %q is not UTF-8", header.Name)
		}
	}
	return nil
}
