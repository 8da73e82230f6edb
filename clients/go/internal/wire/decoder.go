package wire

import (
	"bytes"
	"errors"
	"fmt"
)

var (
	errTruncated = errors.New("the body ends within a field")
	errTrailing  = errors.New("the body has trailing bytes")
)

// Decoder reads the fields of one body. After the first error, it returns zero values and empty
// lists, so the caller needs to check only [Decoder.Finish]. No result refers to the body's memory.
type Decoder struct {
	kind Kind
	rest []byte
	err  error
}

// Reset starts to decode a message.
func (d *Decoder) Reset(kind Kind, body []byte) { *d = Decoder{kind: kind, rest: body} }

// Kind returns the type of the message.
func (d *Decoder) Kind() Kind { return d.kind }

// Expect fails unless the message has the given type.
func (d *Decoder) Expect(kind Kind) {
	if d.kind != kind {
		d.Fail(fmt.Errorf("the message has kind %#02x instead of %#02x", d.kind, kind))
	}
}

// Fail records an error, unless there is an earlier one.
func (d *Decoder) Fail(err error) {
	if d.err == nil {
		d.err, d.rest = err, nil
	}
}

// Finish returns the first error, or an error if the body has unread bytes.
func (d *Decoder) Finish() error {
	if len(d.rest) > 0 {
		d.Fail(errTrailing)
	}
	return d.err
}

// Uint8 reads a u8.
func (d *Decoder) Uint8() uint8 { return d.fixed(1)[0] }

// Uint16 reads a u16.
func (d *Decoder) Uint16() uint16 { return le.Uint16(d.fixed(2)) }

// Uint32 reads a u32.
func (d *Decoder) Uint32() uint32 { return le.Uint32(d.fixed(4)) }

// Uint64 reads a u64.
func (d *Decoder) Uint64() uint64 { return le.Uint64(d.fixed(8)) }

// Uint128 reads a u128, and returns it in wire order.
func (d *Decoder) Uint128() [16]byte { return [16]byte(d.fixed(16)) }

// Bool reads a bool, or the first byte of an optional field.
func (d *Decoder) Bool() bool {
	v := d.Uint8()
	if v > 1 {
		d.Fail(fmt.Errorf("a Boolean has the value %d", v))
	}
	return v == 1
}

// Len reads the length of a list whose elements have at least elementBytes each. It fails if the
// rest of the body cannot hold that many.
func (d *Decoder) Len(elementBytes int) int {
	n := d.Uint32()
	if int64(n) > int64(len(d.rest)/elementBytes) {
		d.Fail(errTruncated)
		return 0
	}
	return int(n)
}

// Bytes reads a byte string.
func (d *Decoder) Bytes() []byte { return bytes.Clone(d.take(d.Len(1))) }

// Text reads a byte string as a string.
func (d *Decoder) Text() string { return string(d.take(d.Len(1))) }

// Skip reads n bytes of fields that the client does not use.
func (d *Decoder) Skip(n int) { d.take(n) }

// Extensions reads the extensions at the end of a body, and returns them by their tags.
func (d *Decoder) Extensions() map[uint16][]byte {
	if len(d.rest) == 0 {
		return nil
	}
	extensions := make(map[uint16][]byte)
	for len(d.rest) > 0 {
		tag := d.Uint16()
		extensions[tag] = d.Bytes()
	}
	return extensions
}

var zeros [16]byte

// fixed returns the next n bytes, at most 16, or zeros if they are missing.
func (d *Decoder) fixed(n int) []byte {
	if field := d.take(n); field != nil {
		return field
	}
	return zeros[:n]
}

func (d *Decoder) take(n int) []byte {
	if n > len(d.rest) {
		d.Fail(errTruncated)
		return nil
	}
	field := d.rest[:n]
	d.rest = d.rest[n:]
	return field
}
