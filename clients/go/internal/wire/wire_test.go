package wire

import (
	"bytes"
	"io"
	"testing"
	"testing/iotest"
)

func frameOf(id uint64, value []byte) []byte {
	var e Encoder
	e.Begin(nil, 1<<20)
	e.Bytes(value)
	frame, _ := e.End(Header{Kind: Got, ID: id})
	return frame
}

// readAll returns the IDs of the frames in src, and the error that follows them.
func readAll(src io.Reader, bodyMax int) (ids []uint64, err error) {
	for r := new(Reader); err == nil; {
		frame, ok, invalid := r.Next(bodyMax)
		if err = invalid; ok {
			ids = append(ids, frame.ID)
		} else if err == nil {
			r.Trim()
			err = r.Fill(src)
		}
	}
	return ids, err
}

func TestFramesAreFoundHoweverTheStreamIsSplit(t *testing.T) {
	stream := bytes.Join([][]byte{frameOf(1, nil), frameOf(2, make([]byte, 3*readBytes)), frameOf(3, []byte("x"))}, nil)
	for name, split := range map[string]func(io.Reader) io.Reader{"half": iotest.HalfReader, "data with the error": iotest.DataErrReader} {
		if ids, err := readAll(split(bytes.NewReader(stream)), 1<<20); len(ids) != 3 || ids[2] != 3 || err != io.EOF {
			t.Errorf("%s: got the frames %v and %v", name, ids, err)
		}
	}
	if ids, _ := readAll(iotest.OneByteReader(bytes.NewReader(frameOf(7, []byte("x")))), 5); len(ids) != 1 {
		t.Errorf("one byte at a time: got the frames %v", ids)
	}
}

func TestEveryChangedBitIsDetected(t *testing.T) {
	frame := frameOf(1, []byte("value"))
	for bit := range 8 * len(frame) {
		changed := bytes.Clone(frame)
		changed[bit/8] ^= 1 << (bit % 8)
		if ids, _ := readAll(bytes.NewReader(changed), 1<<20); len(ids) > 0 {
			t.Errorf("a frame was accepted with bit %d changed", bit)
		}
	}
}

func TestLongBodyIsRejectedByItsHeader(t *testing.T) {
	header := frameOf(1, make([]byte, 100))[:HeaderBytes]
	if _, err := readAll(bytes.NewReader(header), 103); err == io.EOF {
		t.Error("the reader waited for a body above the limit")
	}
}

func TestLongBodyIsNotEncoded(t *testing.T) {
	var e Encoder
	e.Begin([]byte("earlier"), 103)
	e.Bytes(make([]byte, 100))
	if buf, ok := e.End(Header{}); ok || string(buf) != "earlier" {
		t.Errorf("got %q, %v", buf, ok)
	}
}

func TestLengthBeyondTheBodyIsAnError(t *testing.T) {
	var d Decoder
	d.Reset(Got, []byte{0xff, 0xff, 0xff, 0xff, 1})
	if n := d.Len(1); n != 0 || d.Finish() == nil {
		t.Errorf("got the length %d and %v", n, d.Finish())
	}
}
