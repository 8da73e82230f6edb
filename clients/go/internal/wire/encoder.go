package wire

// Encoder appends one frame at a time to a buffer. It stops copying data once the body exceeds its
// limit, which End then reports.
type Encoder struct {
	buf []byte
	// The frame occupies buf[start:], and must end at or before limit.
	start, limit int
	overflow     bool
}

// Begin starts a frame at the end of buf, with a body of at most bodyMax bytes.
func (e *Encoder) Begin(buf []byte, bodyMax int) {
	*e = Encoder{
		buf:   append(buf, make([]byte, HeaderBytes)...),
		start: len(buf),
		limit: len(buf) + HeaderBytes + bodyMax,
	}
}

// End completes the frame and returns the extended buffer. If the body is too large, it returns the
// buffer without the frame, and false.
func (e *Encoder) End(header Header) ([]byte, bool) {
	buf, fits := e.buf, e.fits(0)
	e.buf = nil
	if !fits {
		return buf[:e.start], false
	}
	frame := buf[e.start:]
	copy(frame, magic)
	le.PutUint32(frame[lengthAt:], uint32(len(frame)-HeaderBytes))
	frame[kindAt] = byte(header.Kind)
	if header.Relay {
		frame[flagsAt] = 1
	}
	le.PutUint64(frame[idAt:], header.ID)
	le.PutUint32(frame[checksumAt:], checksum(frame))
	return buf, true
}

// Overflowed reports whether the body is too large already, so that further fields are pointless.
func (e *Encoder) Overflowed() bool { return !e.fits(0) }

// Uint8 appends a u8.
func (e *Encoder) Uint8(v uint8) { e.buf = append(e.buf, v) }

// Uint16 appends a u16.
func (e *Encoder) Uint16(v uint16) { e.buf = le.AppendUint16(e.buf, v) }

// Uint32 appends a u32.
func (e *Encoder) Uint32(v uint32) { e.buf = le.AppendUint32(e.buf, v) }

// Uint64 appends a u64.
func (e *Encoder) Uint64(v uint64) { e.buf = le.AppendUint64(e.buf, v) }

// Uint128 appends a u128, given in wire order.
func (e *Encoder) Uint128(v [16]byte) { e.buf = append(e.buf, v[:]...) }

// Bool appends a bool, or the first byte of an optional field.
func (e *Encoder) Bool(v bool) {
	if v {
		e.Uint8(1)
	} else {
		e.Uint8(0)
	}
}

// Len appends the length of a list.
func (e *Encoder) Len(n int) { e.Uint32(uint32(n)) }

// Bytes appends a byte string with its length.
func (e *Encoder) Bytes(v []byte) {
	if e.Len(len(v)); e.fits(len(v)) {
		e.buf = append(e.buf, v...)
	}
}

// String appends a byte string with its length.
func (e *Encoder) String(v string) {
	if e.Len(len(v)); e.fits(len(v)) {
		e.buf = append(e.buf, v...)
	}
}

func (e *Encoder) fits(n int) bool {
	e.overflow = e.overflow || n > e.limit-len(e.buf)
	return !e.overflow
}
