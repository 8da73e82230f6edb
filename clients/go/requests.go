package holdfast

// This file has the encodings of the requests. Those of a transaction's operations are in op.go,
// and those of logs in log_wire.go.

import (
	"math"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

// The protocol versions that the client offers. It needs both while a cluster is upgraded from
// release 0.1.6. Version 11 adds counter conditions, fenced reads, fingerprints, single retention
// limits, keys and headers of messages, appends in transactions, and reads of a prefix of logs.
const versionMin, versionMax = 10, 11

// A request is a message to a node.
type request interface {
	kind() wire.Kind
	// encode writes the body, except for its origin.
	encode(e *wire.Encoder)
}

// origin identifies a write in a session, so that the cluster executes it once.
type origin struct{ session, sequence, lowestUnanswered uint64 }

// encodeBody writes the whole body of a request.
func encodeBody(e *wire.Encoder, req request, from origin) {
	if req.kind().HasOrigin() {
		e.Uint64(from.session)
		e.Uint64(from.sequence)
		e.Uint64(from.lowestUnanswered)
	}
	req.encode(e)
}

// millis rounds a duration up to milliseconds. A negative duration counts as 0.
func millis(d time.Duration) uint64 {
	return (uint64(max(d, 0)) + uint64(time.Millisecond) - 1) / uint64(time.Millisecond)
}

// saturate converts a number to a u32. The node rejects one that was too large, as above its limit.
func saturate(n uint64) uint32 { return uint32(min(n, math.MaxUint32)) }

// emptyRequest is a request without fields.
type emptyRequest wire.Kind

func (r emptyRequest) kind() wire.Kind    { return wire.Kind(r) }
func (emptyRequest) encode(*wire.Encoder) {}

// numberRequest is a request whose only field is a revision, a session ID or a stream ID.
type numberRequest struct {
	of     wire.Kind
	number uint64
}

func (r numberRequest) kind() wire.Kind        { return r.of }
func (r numberRequest) encode(e *wire.Encoder) { e.Uint64(r.number) }

type helloRequest struct {
	versionMin, versionMax uint16
	cluster                *clusterID
	name                   string
	login                  login
}

func (helloRequest) kind() wire.Kind { return wire.Hello }

func (r helloRequest) encode(e *wire.Encoder) {
	const passwordTag, tokenTag, lengthBytes = 1, 2, 4
	e.Uint16(r.versionMin)
	e.Uint16(r.versionMax)
	e.Bool(r.cluster != nil)
	if r.cluster != nil {
		e.Uint128(*r.cluster)
	}
	e.String(r.name)
	switch l := r.login; {
	case l.user != "":
		e.Uint16(passwordTag)
		e.Len(2*lengthBytes + len(l.user) + len(l.secret))
		e.String(l.user)
		e.String(l.secret)
	case l.secret != "":
		e.Uint16(tokenTag)
		e.Len(lengthBytes + len(l.secret))
		e.String(l.secret)
	}
}

type putRequest struct {
	key   string
	value []byte
}

func (putRequest) kind() wire.Kind { return wire.Put }

func (r putRequest) encode(e *wire.Encoder) {
	e.String(r.key)
	e.Bytes(r.value)
}

type deleteRequest struct{ key string }

func (deleteRequest) kind() wire.Kind          { return wire.Delete }
func (r deleteRequest) encode(e *wire.Encoder) { e.String(r.key) }

type deleteRangeRequest struct{ keys KeyRange }

func (deleteRangeRequest) kind() wire.Kind          { return wire.DeleteRange }
func (r deleteRangeRequest) encode(e *wire.Encoder) { r.keys.encode(e) }

type compareRequest struct {
	key     string
	expect  Expect
	value   []byte
	deletes bool
}

func (compareRequest) kind() wire.Kind { return wire.CompareAndSet }

func (r compareRequest) encode(e *wire.Encoder) {
	e.String(r.key)
	e.Uint8(r.expect.tag)
	switch r.expect.tag {
	case expectValue:
		e.Bytes(r.expect.value)
	case expectRevision:
		e.Uint64(r.expect.revision)
	}
	e.Bool(!r.deletes)
	if !r.deletes {
		e.Bytes(r.value)
	}
}

type txnRequest []Op

func (txnRequest) kind() wire.Kind          { return wire.Transaction }
func (r txnRequest) encode(e *wire.Encoder) { encodeOps(e, r) }

// appendRequest is a transaction in which every sequential put creates a numbered key.
type appendRequest struct{ txnRequest }

func (appendRequest) kind() wire.Kind { return wire.Append }

type keepPlaceRequest ReaderOffset

func (keepPlaceRequest) kind() wire.Kind { return wire.KeepPlace }

func (r keepPlaceRequest) encode(e *wire.Encoder) {
	e.String(r.Name)
	e.Uint64(r.Revision)
}

type getRequest struct {
	readOptions
	key string
}

func (r getRequest) kind() wire.Kind {
	if r.revision != 0 {
		return wire.GetAt
	}
	return wire.Get
}

func (r getRequest) encode(e *wire.Encoder) {
	e.Bool(r.stale)
	if r.revision != 0 {
		e.Uint64(r.revision)
	}
	e.String(r.key)
}

type scanRequest struct {
	readOptions
	keys                 KeyRange
	descending, keysOnly bool
	// limit is the number of keys to return, or 0 for all.
	limit             uint64
	created, modified [2]uint64
}

func (scanRequest) kind() wire.Kind { return wire.Scan }

func (r scanRequest) encode(e *wire.Encoder) {
	e.Bool(r.stale)
	e.Uint64(r.revision)
	r.keys.encode(e)
	e.Bool(r.descending)
	e.Uint32(saturate(r.limit))
	e.Bool(r.keysOnly)
	for _, bound := range [...]uint64{r.created[0], r.created[1], r.modified[0], r.modified[1]} {
		e.Uint64(bound)
	}
}

type countRequest struct {
	readOptions
	keys KeyRange
}

func (countRequest) kind() wire.Kind { return wire.Count }

func (r countRequest) encode(e *wire.Encoder) {
	e.Bool(r.stale)
	e.Uint64(r.revision)
	r.keys.encode(e)
}

type historyRequest struct {
	stale  bool
	key    string
	before uint64
	limit  uint32
}

func (historyRequest) kind() wire.Kind { return wire.History }

func (r historyRequest) encode(e *wire.Encoder) {
	e.Bool(r.stale)
	e.String(r.key)
	e.Uint64(r.before)
	e.Uint32(r.limit)
}

type watchRequest struct {
	keys                     KeyRange
	after                    *Position
	only                     uint8
	previous, keysOnly, wait bool
	// stream requests all later events too, instead of one reply.
	stream bool
}

// The values of watchRequest.only, besides 0 for all events.
const onlyPuts, onlyDeletes = 1, 2

func (r watchRequest) kind() wire.Kind {
	if r.stream {
		return wire.WatchOpen
	}
	return wire.Watch
}

func (r watchRequest) encode(e *wire.Encoder) {
	r.keys.encode(e)
	e.Bool(r.after != nil)
	if r.after != nil {
		e.Uint64(r.after.Revision)
		e.Uint64(r.after.Changes)
	}
	e.Uint8(r.only)
	e.Bool(r.previous)
	e.Bool(r.keysOnly)
	e.Bool(r.wait)
}

type readersRequest struct{}

func (readersRequest) kind() wire.Kind        { return wire.Readers }
func (readersRequest) encode(e *wire.Encoder) { e.Bool(false) } // Linearizable.

type sessionOpenRequest struct {
	nonce [16]byte
	ttl   time.Duration
	label string
}

func (sessionOpenRequest) kind() wire.Kind { return wire.SessionOpen }

func (r sessionOpenRequest) encode(e *wire.Encoder) {
	e.Uint128(r.nonce)
	e.Uint64(millis(r.ttl))
	e.String(r.label)
}

type claimRequest struct {
	names []string
	mode  uint32
	delay time.Duration
	// try fails the request if a lock is held. Otherwise it waits until the given time, if any.
	try   bool
	until time.Time
}

func (claimRequest) kind() wire.Kind { return wire.LockClaim }

func (r claimRequest) encode(e *wire.Encoder) {
	e.Len(len(r.names))
	for _, name := range r.names {
		e.String(name)
	}
	e.Uint32(r.mode)
	e.Uint32(saturate(millis(r.delay)))
	switch {
	case r.try:
		e.Uint64(0)
	case r.until.IsZero():
		e.Uint64(math.MaxUint64)
	default:
		// Each attempt sends the remaining time, so that a retry does not restart the wait.
		e.Uint64(max(millis(time.Until(r.until)), 1))
	}
}

type releaseRequest struct {
	name  string
	token uint64
}

func (releaseRequest) kind() wire.Kind { return wire.LockRelease }

func (r releaseRequest) encode(e *wire.Encoder) {
	e.String(r.name)
	e.Uint64(r.token)
}

type lockQueryRequest struct{ name string }

func (lockQueryRequest) kind() wire.Kind { return wire.LockQuery }

func (r lockQueryRequest) encode(e *wire.Encoder) {
	e.Bool(false) // Linearizable.
	e.String(r.name)
}
