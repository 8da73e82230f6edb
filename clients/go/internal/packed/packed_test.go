package packed

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
)

const (
	plain  = "\x01\x00\x01\x00\x03\x00\x04paid\x00\x04sent"
	merged = "\x01\x00\x02\xa0\x02\x03\xe8\x07\x00\x01\x00\x04paid\x00\x04sent\x04done"
	// largest is the varint of 2^64 - 1.
	largest = "\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"
)

func TestMessagesKeepTheirPositionsAndTimes(t *testing.T) {
	c, err := Open([]byte(merged), 300, 5000)
	var got []string
	for ok := err == nil; ok; ok = c.Next() {
		got = append(got, fmt.Sprintf("%d %d %s", c.Position, c.TimeMs, c.Value))
		_ = append(c.Value, "overflow"...)
	}
	if want := []string{"10 4000 paid", "11 4000 ", "12 4000 sent", "300 5000 done"}; !slices.Equal(got, want) {
		t.Errorf("got %q and %v; want %q", got, err, want)
	}
}

func TestBuilderIsReusableForAnyCountAndLength(t *testing.T) {
	var b Builder
	for _, shape := range [][2]int{{1, 0}, {127, 128}, {128, 127}, {1 << 14, 1}, {1, 1 << 21}} {
		count, message := shape[0], bytes.Repeat([]byte{7}, shape[1])
		b.Reset()
		for range count {
			b.Add(message)
		}
		c, err := Open(b.Finish(), uint64(count), 0)
		read := 0
		for ok := err == nil; ok && c.Position == uint64(read+1) && bytes.Equal(c.Value, message); ok = c.Next() {
			read++
		}
		if read != count || b.Bytes() > count*(len(message)+OverheadBytes) {
			t.Errorf("%v: read %d messages from %d bytes: %v", shape, read, b.Bytes(), err)
		}
	}
}

func TestMalformedBatchIsRejected(t *testing.T) {
	for name, test := range map[string]struct {
		batch string
		want  error
	}{
		"later version":       {"\x02" + plain[1:], ErrVersion},
		"flags":               {"\x01\x01" + plain[2:], ErrVersion},
		"padded number":       {"\x01\x00\x81\x00" + plain[3:], ErrNumber},
		"number of 65 bits":   {"\x01\x00" + largest[:9] + "\x02", ErrNumber},
		"too many spans":      {"\x01\x00" + largest, ErrNumber},
		"no span":             {"\x01\x00\x00", ErrSpans},
		"empty span":          {"\x01\x00\x01\x00\x00\x00", ErrSpans},
		"last distance":       {"\x01\x00\x01\x01\x01\x00\x00", ErrSpans},
		"last age":            {"\x01\x00\x01\x00\x01\x01\x00", ErrSpans},
		"overlapping spans":   {"\x01\x00\x02\x01\x01\x00\x00\x02\x00\x00\x00\x00", ErrSpans},
		"rising age":          {"\x01\x00\x03\x02\x01\x00\x01\x01\x05\x00\x01\x00\x00\x00\x00", ErrSpans},
		"extent overflows":    {"\x01\x00\x02" + largest + "\x02\x00\x00\x01\x00\x00\x00\x00", ErrSpans},
		"position 0":          {"\x01\x00\x02\xac\x02\x01\x00\x00\x01\x00\x00\x00", ErrSpans},
		"missing message":     {"\x01\x00\x01\x00\x02\x00\x00", ErrMessages},
		"length beyond batch": {"\x01\x00\x01\x00\x01\x00" + largest, ErrMessages},
		"trailing byte":       {plain + "\x00", ErrMessages},
	} {
		if _, err := Open([]byte(test.batch), 300, 0); err != test.want {
			t.Errorf("%s: got %v; want %v", name, err, test.want)
		}
	}
	for size := range len(merged) {
		if _, err := Open([]byte(merged[:size]), 300, 0); err == nil {
			t.Errorf("the first %d bytes of a batch are accepted", size)
		}
	}
}

// FuzzOpen checks that the positions of an accepted batch rise from at least 1 to its own.
func FuzzOpen(f *testing.F) {
	f.Add([]byte(plain), uint64(3))
	f.Add([]byte(merged), uint64(300))
	f.Fuzz(func(t *testing.T, batch []byte, position uint64) {
		c, err := Open(batch, position, 1000)
		if err != nil {
			return
		}
		for last, ok := uint64(0), true; ok; ok = c.Next() {
			if c.Position <= last {
				t.Fatalf("position %d follows %d", c.Position, last)
			}
			last = c.Position
		}
		if c.Position != position {
			t.Errorf("the last position is %d instead of %d", c.Position, position)
		}
	})
}
