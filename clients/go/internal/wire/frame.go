// Package wire implements the frames and primitive types of holdfast's client protocol, which
// docs/reference/protocol.md specifies. It does not know the fields of any message.
//
// No input makes this package panic, and it checks each length before it allocates.
package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// HeaderBytes is the size of a frame without its body.
const HeaderBytes = 24

// The first bytes of a header, and the offsets of its other fields.
const (
	magic      = "HFD\x01"
	checksumAt = 4
	lengthAt   = 8
	kindAt     = 12
	flagsAt    = 13
	reservedAt = 14
	idAt       = 16
)

// readBytes is the size of a [Reader]'s buffer while no frame needs more.
const readBytes = 32 << 10

var le = binary.LittleEndian

// Header describes a frame.
type Header struct {
	Kind Kind
	// Relay allows a follower to forward the request to the leader.
	Relay bool
	ID    uint64
}

// Frame is one message.
type Frame struct {
	Header
	Body []byte
}

func checksum(frame []byte) uint32 {
	return crc32.Update(crc32.ChecksumIEEE(frame[:checksumAt]), crc32.IEEETable, frame[lengthAt:])
}

// Reader splits a byte stream into frames. The zero value is ready to use.
type Reader struct {
	buf []byte
	// start is the offset of the first byte that Next has not returned.
	start int
	// needed is the size of the incomplete frame at start, once Next has accepted its header.
	needed int
}

// Fill reads from src once, which invalidates the frames that Next has returned. After an error
// such as a timeout, the Reader keeps its data and can continue.
func (r *Reader) Fill(src io.Reader) error {
	rest, size := r.buf[r.start:], max(r.needed, readBytes)
	if cap(r.buf) < size {
		r.buf = make([]byte, 0, size)
	}
	r.buf, r.start = append(r.buf[:0], rest...), 0
	n, err := src.Read(r.buf[len(r.buf):cap(r.buf)])
	r.buf = r.buf[:len(r.buf)+n]
	if n > 0 {
		return nil
	}
	return err
}

// Trim frees a buffer that has grown for a large frame, unless it holds unread data.
func (r *Reader) Trim() {
	if r.start == len(r.buf) && cap(r.buf) > readBytes {
		*r = Reader{}
	}
}

// Next returns the next frame, or false if it needs another Fill. It rejects a body of more than
// bodyMax bytes as soon as it has the header.
func (r *Reader) Next(bodyMax int) (Frame, bool, error) {
	data := r.buf[r.start:]
	if len(data) < HeaderBytes {
		return Frame{}, false, nil
	}
	if string(data[:len(magic)]) != magic || data[flagsAt] > 1 || le.Uint16(data[reservedAt:]) != 0 {
		return Frame{}, false, errors.New("received data that is not a holdfast frame")
	}
	length := le.Uint32(data[lengthAt:])
	if int64(length) > int64(bodyMax) {
		return Frame{}, false, fmt.Errorf("received a frame of %d bytes; the limit is %d", length, bodyMax)
	}
	size := HeaderBytes + int(length)
	if len(data) < size {
		r.needed = size
		return Frame{}, false, nil
	}
	if le.Uint32(data[checksumAt:]) != checksum(data[:size]) {
		return Frame{}, false, errors.New("received a frame with a wrong checksum")
	}
	r.start, r.needed = r.start+size, 0
	header := Header{Kind: Kind(data[kindAt]), Relay: data[flagsAt] == 1, ID: le.Uint64(data[idAt:])}
	return Frame{Header: header, Body: data[HeaderBytes:size]}, true, nil
}
