package packed

// This file has the keys and headers of messages.

import (
	"bytes"
	"encoding/binary"
	"math/bits"
)

// marker precedes metadata. It is a varint that is not minimal, so no length looks like it.
const marker = "\x80\x00"

// Header is the underlying type of a message's headers.
type Header = struct {
	Name  string
	Value []byte
}

// HasMetadata reports whether a valid batch has a message with a key or a header.
func HasMetadata(batch []byte) bool { return batch[1] == flagMetadata }

// MetadataBytes returns the bytes that a key and headers add to a message. A nil key is no key.
func MetadataBytes[H ~Header](key []byte, headers []H) int {
	if key == nil && len(headers) == 0 {
		return 0
	}
	return len(marker) + fieldBytes(metadataLength(key, headers))
}

// AppendPreamble appends the part of a message's encoding that precedes the bytes of its value.
func AppendPreamble[H ~Header](buf, key []byte, headers []H, valueBytes int) []byte {
	if key != nil || len(headers) > 0 {
		buf = appendNumber(append(buf, marker...), metadataLength(key, headers))
		buf = append(appendNumber(buf, keyNumber(key)), key...)
		for _, header := range headers {
			h := Header(header)
			buf = append(appendNumber(buf, len(h.Name)), h.Name...)
			buf = append(appendNumber(buf, len(h.Value)), h.Value...)
		}
	}
	return appendNumber(buf, valueBytes)
}

// Unpack decodes the Metadata of a [Cursor]. The key and the headers' values refer to the batch.
func Unpack[H ~Header](metadata []byte) (key []byte, headers []H) {
	key, rest, _ := cutKey(metadata)
	if count, _ := countHeaders(rest); count > 0 {
		headers = make([]H, count)
	}
	for i := range headers {
		var name, value []byte
		name, value, rest, _ = cutHeader(rest)
		headers[i] = H(Header{string(name), value})
	}
	return key, headers
}

func metadataLength[H ~Header](key []byte, headers []H) int {
	length := numberBytes(keyNumber(key)) + len(key)
	for _, header := range headers {
		length += fieldBytes(len(Header(header).Name)) + fieldBytes(len(Header(header).Value))
	}
	return length
}

func keyNumber(key []byte) int {
	if key == nil {
		return 0
	}
	return len(key) + 1
}

func appendNumber(buf []byte, n int) []byte { return binary.AppendUvarint(buf, uint64(n)) }
func numberBytes(n int) int                 { return (bits.Len(uint(n)|1) + 6) / 7 }
func fieldBytes(length int) int             { return numberBytes(length) + length }

// cutMetadata returns nil and all the data if the message at its start has no metadata.
func cutMetadata(data []byte) (metadata, rest []byte, ok bool) {
	if rest, ok = bytes.CutPrefix(data, []byte(marker)); !ok {
		return nil, data, true
	}
	return cutValue(rest)
}

func isValidMetadata(metadata []byte) bool {
	_, rest, ok := cutKey(metadata)
	if ok {
		_, ok = countHeaders(rest)
	}
	return ok
}

func cutKey(data []byte) (key, rest []byte, ok bool) {
	number, rest, ok := cutNumber(data)
	if number == 0 {
		return nil, rest, ok
	}
	return cut(rest, number-1)
}

func countHeaders(data []byte) (count int, ok bool) {
	for ok = true; len(data) > 0; count++ {
		_, _, data, ok = cutHeader(data)
	}
	return count, ok
}

// cutHeader checks only the value, because a failure leaves no bytes for it.
func cutHeader(data []byte) (name, value, rest []byte, ok bool) {
	name, rest, _ = cutValue(data)
	value, rest, ok = cutValue(rest)
	return name, value, rest, ok
}
