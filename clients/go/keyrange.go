package holdfast

import (
	"fmt"

	"holdfast.invalid/holdfast/internal/wire"
)

// KeyRange is an interval of keys in byte order. The zero value contains no key.
type KeyRange struct {
	start, end string
	unbounded  bool
	// emptyPrefix is set if the range has all keys although the caller has not said so.
	emptyPrefix bool
}

// Key returns the range that contains only key.
func Key(key string) KeyRange {
	if len(key) >= keyBytesMax {
		// No longer key exists, and DeleteRange accepts no longer bound.
		return Prefix(key)
	}
	return Between(key, key+"\x00")
}

// Prefix returns the range of the keys that start with prefix. A delete refuses the empty prefix,
// which is usually an unset variable; use [AllKeys] to delete all keys.
func Prefix(prefix string) KeyRange {
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] != 0xff {
			return Between(prefix, prefix[:i]+string([]byte{prefix[i] + 1}))
		}
	}
	return KeyRange{start: prefix, unbounded: true, emptyPrefix: prefix == ""}
}

// Between returns the range that includes start and excludes end.
func Between(start, end string) KeyRange { return KeyRange{start: start, end: end} }

// From returns the range of start and all keys after it.
func From(start string) KeyRange { return KeyRange{start: start, unbounded: true} }

// AllKeys returns the range of all keys.
func AllKeys() KeyRange { return From("") }

// Contains reports whether key is in the range.
func (r KeyRange) Contains(key string) bool {
	return r.start <= key && (r.unbounded || key < r.end)
}

// String returns the range in interval notation.
func (r KeyRange) String() string {
	if r.unbounded {
		return fmt.Sprintf("[%q, end)", r.start)
	}
	return fmt.Sprintf("[%q, %q)", r.start, r.end)
}

// checkDelete returns why a delete must refuse the range, or nil.
func (r KeyRange) checkDelete() error {
	if r.emptyPrefix {
		return notDone(ErrBadRequest, "a delete of the empty prefix would delete all keys; use AllKeys if you intend that")
	}
	return nil
}

func (r KeyRange) encode(e *wire.Encoder) {
	e.String(r.start)
	e.Bool(!r.unbounded)
	if !r.unbounded {
		e.String(r.end)
	}
}
