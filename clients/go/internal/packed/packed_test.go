package packed

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"testing"
)

const (
	plain  = "\x01\x00\x01\x00\x03\x00\x04paid\x00\x04sent"
	merged = "\x01\x00\x02\xa0\x02\x03\xe8\x07\x00\x01\x00\x04paid\x00\x04sent\x04done"
	// keyed has a message with a key and two headers, a plain one, and one with an empty key.
	keyed = "\x01\x01\x01\x00\x03\x00" + "\x80\x00\x09\x02k\x01h\x01v\x01h\x00\x04paid" + "\x01a" + "\x80\x00\x01\x01\x00"
	// keyedHead ends after the marker of its only message.
	keyedHead = "\x01\x01\x01\x00\x01\x00\x80\x00"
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

func TestKeysAndHeadersHaveTheirGoldenBytes(t *testing.T) {
	type message struct {
		key     []byte
		headers []Header
		value   []byte
	}
	messages := []message{
		{[]byte("k"), []Header{{"h", []byte("v")}, {"h", []byte{}}}, []byte("paid")},
		{nil, nil, []byte("a")},
		{[]byte{}, nil, []byte{}},
	}
	var b Builder
	for _, m := range messages {
		b.AddWith(m.key, m.headers, m.value)
	}
	if got := string(b.Finish()); got != keyed {
		t.Errorf("got %q; want %q", got, keyed)
	}
	var got []message
	c, err := Open([]byte(keyed), 3, 0)
	for ok := err == nil; ok; ok = c.Next() {
		key, headers := Unpack[Header](c.Metadata)
		got = append(got, message{key, headers, c.Value})
	}
	if !reflect.DeepEqual(got, messages) {
		t.Errorf("got %q and %v; want %q", got, err, messages)
	}
	b.Reset()
	if b.AddWith(nil, []Header{}, nil); HasMetadata(b.Finish()) {
		t.Error("a batch without keys and headers has the flag")
	}
}

func TestMetadataBytesAreExact(t *testing.T) {
	for _, length := range []int{0, 1, 125, 126, 127, 128, 1<<14 - 1, 1 << 14} {
		field := make([]byte, length)
		for _, headers := range [][]Header{nil, {{string(field), field}}} {
			if got, want := MetadataBytes(field, headers), len(AppendPreamble(nil, field, headers, 0))-1; got != want {
				t.Errorf("fields of %d bytes, %d headers: got %d; want %d", length, len(headers), got, want)
			}
		}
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
		"later version":         {"\x02" + plain[1:], ErrVersion},
		"flags":                 {"\x01\x02" + plain[2:], ErrVersion},
		"metadata without flag": {"\x01\x00" + keyed[2:], ErrMessages},
		"empty metadata":        {keyedHead + "\x00\x00", ErrMetadata},
		"metadata beyond batch": {keyedHead + "\x05\x00\x00", ErrMetadata},
		"key beyond metadata":   {keyedHead + "\x02\x03k\x00", ErrMetadata},
		"header without value":  {keyedHead + "\x03\x00\x01h\x00", ErrMetadata},
		"name beyond metadata":  {keyedHead + "\x03\x00\x02h\x00", ErrMetadata},
		"two markers":           {keyedHead + "\x01\x01\x80\x00\x01\x01\x00", ErrMessages},
		"padded number":         {"\x01\x00\x81\x00" + plain[3:], ErrNumber},
		"number of 65 bits":     {"\x01\x00" + largest[:9] + "\x02", ErrNumber},
		"too many spans":        {"\x01\x00" + largest, ErrNumber},
		"no span":               {"\x01\x00\x00", ErrSpans},
		"empty span":            {"\x01\x00\x01\x00\x00\x00", ErrSpans},
		"last distance":         {"\x01\x00\x01\x01\x01\x00\x00", ErrSpans},
		"last age":              {"\x01\x00\x01\x00\x01\x01\x00", ErrSpans},
		"overlapping spans":     {"\x01\x00\x02\x01\x01\x00\x00\x02\x00\x00\x00\x00", ErrSpans},
		"rising age":            {"\x01\x00\x03\x02\x01\x00\x01\x01\x05\x00\x01\x00\x00\x00\x00", ErrSpans},
		"extent overflows":      {"\x01\x00\x02" + largest + "\x02\x00\x00\x01\x00\x00\x00\x00", ErrSpans},
		"position 0":            {"\x01\x00\x02\xac\x02\x01\x00\x00\x01\x00\x00\x00", ErrSpans},
		"missing message":       {"\x01\x00\x01\x00\x02\x00\x00", ErrMessages},
		"length beyond batch":   {"\x01\x00\x01\x00\x01\x00" + largest, ErrMessages},
		"trailing byte":         {plain + "\x00", ErrMessages},
	} {
		if _, err := Open([]byte(test.batch), 300, 0); err != test.want {
			t.Errorf("%s: got %v; want %v", name, err, test.want)
		}
	}
	for _, batch := range []string{merged, keyed} {
		for size := range len(batch) {
			if _, err := Open([]byte(batch[:size]), 300, 0); err == nil {
				t.Errorf("the first %d bytes of %q are accepted", size, batch)
			}
		}
	}
}

// FuzzOpen checks that the positions of an accepted batch rise from at least 1 to its own.
func FuzzOpen(f *testing.F) {
	f.Add([]byte(plain), uint64(3))
	f.Add([]byte(merged), uint64(300))
	f.Add([]byte(keyed), uint64(3))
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
			Unpack[Header](c.Metadata)
		}
		if c.Position != position {
			t.Errorf("the last position is %d instead of %d", c.Position, position)
		}
	})
}
