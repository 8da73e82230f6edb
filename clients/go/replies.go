package holdfast

// This file has the decoders of the replies. Each accepts arbitrary bytes, and reports a problem
// through its wire.Decoder. Go evaluates the calls in a composite literal in order, which the
// decoders rely on.

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

// Limits of the protocol.
const (
	handshakeBytesMax = 16 << 10
	keyBytesMax       = 4096
	valueBytesMax     = 8 << 20
	// slackBytes is the room in a body for everything but keys and values.
	slackBytes = 4096
	// replyBytesMax fits a watch event with two values. It does not depend on the node's value limit,
	// because a value may have been stored under a higher one.
	replyBytesMax = 2*valueBytesMax + 2*keyBytesMax + slackBytes
	txnOpsMax     = 30_000
	txnDepthMax   = 64
	// timeBit marks a lifetime as a TTL or an expiry time, as opposed to a session ID.
	timeBit = 1 << 63
)

// itemBytesMin is the size of an encoded item with an empty value.
const itemBytesMin = 4*8 + 4

// decodeFrame decodes a whole body.
func decodeFrame[R any](kind wire.Kind, body []byte, decode func(*wire.Decoder) R) (R, error) {
	var d wire.Decoder
	d.Reset(kind, body)
	reply := decode(&d)
	return reply, d.Finish()
}

// decodeList reads a list whose encoded elements have at least elementBytes each.
func decodeList[E any](d *wire.Decoder, elementBytes int, decode func(*wire.Decoder) E) []E {
	list := make([]E, d.Len(elementBytes))
	for i := range list {
		list[i] = decode(d)
	}
	return list
}

// numberReply returns the decoder of a reply whose only field is a u64.
func numberReply(kind wire.Kind) func(*wire.Decoder) uint64 {
	return func(d *wire.Decoder) uint64 {
		d.Expect(kind)
		return d.Uint64()
	}
}

// emptyReply returns the decoder of a reply without fields.
func emptyReply(kind wire.Kind) func(*wire.Decoder) struct{} {
	return func(d *wire.Decoder) struct{} {
		d.Expect(kind)
		return struct{}{}
	}
}

var (
	decodePutDone         = numberReply(wire.PutDone)
	decodeCompacted       = numberReply(wire.Compacted)
	decodeWatchProgressed = numberReply(wire.WatchProgressed)
	decodeSessionAlive    = numberReply(wire.SessionAlive)
	decodePlaceKept       = emptyReply(wire.PlaceKept)
	decodeLockReleased    = emptyReply(wire.LockReleased)
)

type clusterID [16]byte

func (id clusterID) String() string {
	slices.Reverse(id[:])
	return fmt.Sprintf("%x", id[:])
}

// A member is a node and its client address, which is empty if the sender does not know it.
type member struct {
	node uint64
	addr string
}

func decodeLeader(d *wire.Decoder) *member {
	if !d.Bool() {
		return nil
	}
	return &member{node: d.Uint64(), addr: d.Text()}
}

type welcome struct {
	version uint16
	cluster clusterID
	node    uint64
	leader  *member
	// The largest request body on this connection.
	requestBytesMax int
	// The node stops reading from a connection that has more requests in flight.
	inflightMax, inflightBytesMax int64
}

func decodeWelcome(d *wire.Decoder) welcome {
	d.Expect(wire.Welcome)
	w := welcome{version: d.Uint16(), cluster: d.Uint128(), node: d.Uint64(), leader: decodeLeader(d)}
	keyBytes, valueBytes := int(min(d.Uint32(), keyBytesMax)), int(min(d.Uint32(), valueBytesMax))
	w.requestBytesMax = valueBytes + 2*keyBytes + slackBytes
	w.inflightMax, w.inflightBytesMax = int64(d.Uint32()), int64(d.Uint32())
	d.Extensions()
	return w
}

type nodeStatus struct {
	leader *member
	peers  []member
}

func decodeNodeStatus(d *wire.Decoder) nodeStatus {
	const leaderRole, peerBytesMin = 2, 30
	d.Expect(wire.NodeStatus)
	node := d.Uint64()
	d.Skip(16) // The cluster ID.
	d.Text()   // The release.
	role := d.Uint8()
	d.Skip(8) // The term.
	leader := decodeLeader(d)
	if leader != nil && leader.node == node && role != leaderRole {
		leader = nil
	}
	d.Skip(9 * 8) // Indexes and counts.
	d.Text()      // The disk backend.
	d.Skip(1 + 8) // The state of the disk.
	return nodeStatus{leader, decodeList(d, peerBytesMin, func(d *wire.Decoder) member {
		peer := member{node: d.Uint64(), addr: d.Text()}
		d.Skip(2*8 + 2) // The state of replication.
		return peer
	})}
}

func decodeFigures(d *wire.Decoder) map[string]uint64 {
	d.Expect(wire.FigureList)
	figures := make(map[string]uint64)
	for range d.Len(4 + 8) {
		name := d.Text()
		figures[name] = d.Uint64()
	}
	return figures
}

// A refusal is an Error reply.
type refusal struct {
	err        *Error
	retryAfter time.Duration
}

func decodeRefusal(d *wire.Decoder) refusal {
	const lastPositionTag = 1
	d.Expect(wire.Error)
	r := refusal{err: &Error{Code: Code(d.Uint16())}}
	switch d.Uint8() {
	case 0:
		r.err.Certainty = NotDone
	case 1:
		r.err.Certainty = Done
	}
	r.err.Message = d.Text()
	decodeLeader(d) // The search for the leader asks for current information instead.
	if d.Bool() {
		r.retryAfter = time.Duration(d.Uint32()) * time.Millisecond
	}
	if field := d.Extensions()[lastPositionTag]; len(field) == 8 {
		last := binary.LittleEndian.Uint64(field)
		r.err.lastPosition = &last
	}
	return r
}

func decodeItem(d *wire.Decoder, key string) Item {
	item := Item{Key: key, CreateRevision: d.Uint64(), ModRevision: d.Uint64(), Version: d.Uint64()}
	if life := d.Uint64(); life&timeBit != 0 {
		item.Expires = time.UnixMilli(int64(life &^ timeBit))
	} else {
		item.Session = life
	}
	item.Value = d.Bytes()
	return item
}

func decodeOptionalItem(d *wire.Decoder, key string) *Item {
	if !d.Bool() {
		return nil
	}
	item := decodeItem(d, key)
	return &item
}

func decodeItems(d *wire.Decoder) []Item {
	return decodeList(d, 4+itemBytesMin, func(d *wire.Decoder) Item { return decodeItem(d, d.Text()) })
}

func decodeGot(d *wire.Decoder) GetResult {
	d.Expect(wire.Got)
	got := GetResult{Revision: d.Uint64(), Found: d.Bool()}
	if got.Found {
		got.Item = decodeItem(d, "")
	}
	return got
}

func decodeDeleted(d *wire.Decoder) DeleteResult {
	d.Expect(wire.Deleted)
	return DeleteResult{Revision: d.Uint64(), Deleted: d.Uint64()}
}

func decodeCompared(d *wire.Decoder) CompareResult {
	d.Expect(wire.Compared)
	return CompareResult{Revision: d.Uint64(), Swapped: d.Bool(), ModRevision: d.Uint64()}
}

var errEmptyPage = errors.New("an empty page announces another one")

func decodePage(d *wire.Decoder) Page {
	d.Expect(wire.RangePage)
	page := Page{Revision: d.Uint64(), More: d.Bool(), Items: decodeItems(d)}
	if page.More && len(page.Items) == 0 {
		d.Fail(errEmptyPage)
	}
	return page
}

func decodeCounted(d *wire.Decoder) uint64 {
	d.Expect(wire.Counted)
	d.Skip(8) // The revision.
	return d.Uint64()
}

type historyPage struct {
	more    bool
	changes []Change
}

func decodeHistoryPage(d *wire.Decoder) historyPage {
	d.Expect(wire.HistoryPage)
	d.Skip(2 * 8) // The current and the oldest revision.
	page := historyPage{d.Bool(), decodeList(d, 8+1, func(d *wire.Decoder) Change {
		return Change{Revision: d.Uint64(), Item: decodeOptionalItem(d, "")}
	})}
	if page.more && len(page.changes) == 0 {
		d.Fail(errEmptyPage)
	}
	return page
}

func decodeEvents(d *wire.Decoder) batch {
	const eventBytesMin = 2*8 + 2*4 + 2
	d.Expect(wire.Events)
	upto := Position{Revision: d.Uint64(), Changes: d.Uint64()}
	d.Bool() // A stream sends further events without a request.
	return batch{upto: upto, events: decodeList(d, eventBytesMin, func(d *wire.Decoder) Event {
		event := Event{Revision: d.Uint64(), Time: time.UnixMilli(int64(d.Uint64())), User: d.Text(), Key: d.Text()}
		event.Item = decodeOptionalItem(d, event.Key)
		event.Previous = decodeOptionalItem(d, event.Key)
		return event
	})}
}

func decodeReaders(d *wire.Decoder) []ReaderOffset {
	d.Expect(wire.ReaderList)
	d.Skip(8) // The revision.
	return decodeList(d, 4+8, func(d *wire.Decoder) ReaderOffset {
		return ReaderOffset{Name: d.Text(), Revision: d.Uint64()}
	})
}

func decodeTxnDone(d *wire.Decoder) TxnResult {
	d.Expect(wire.TransactionDone)
	budget := txnOpsMax
	return TxnResult{Revision: d.Uint64(), Results: decodeResults(d, 0, &budget)}
}

// decodeResults reads a list of results at some depth of nesting. A decoded result is far larger
// than its encoding, so budget limits their total number.
func decodeResults(d *wire.Decoder, depth int, budget *int) []OpResult {
	count := d.Len(1)
	if *budget -= count; *budget < 0 || depth > txnDepthMax {
		d.Fail(errors.New("the results exceed the limits of a transaction"))
		return nil
	}
	results := make([]OpResult, count)
	for i := range results {
		r := &results[i]
		switch r.tag = d.Uint8(); r.tag {
		case resultDone:
		case resultIf:
			r.Held, r.Results = d.Bool(), decodeResults(d, depth+1, budget)
		case resultDeleted:
			r.Deleted = d.Uint64()
		case resultSum:
			r.Sum = int64(d.Uint64())
		case resultItems:
			r.More, r.Items = d.Bool(), decodeItems(d)
		case resultKey:
			r.Key = d.Text()
		case resultAppended:
			r.First, r.Last = d.Uint64(), d.Uint64()
		default:
			d.Fail(fmt.Errorf("a result has the unknown tag %d", r.tag))
		}
	}
	return results
}

// The tags of the results of operations.
const (
	resultDone = iota
	resultIf
	resultDeleted
	resultSum
	resultItems
	resultKey
	resultAppended
)

type sessionOpened struct {
	id  uint64
	ttl time.Duration
}

func decodeSessionOpened(d *wire.Decoder) sessionOpened {
	d.Expect(wire.SessionOpened)
	id := d.Uint64()
	d.Skip(8) // The generation.
	ttl := d.Uint64()
	if id == 0 || ttl < millis(time.Second) || ttl > millis(24*time.Hour) {
		d.Fail(fmt.Errorf("session %d with a TTL of %d ms is invalid", id, ttl))
	}
	return sessionOpened{id, time.Duration(ttl) * time.Millisecond}
}

func decodeSessionClosed(d *wire.Decoder) (existed bool) {
	d.Expect(wire.SessionClosed)
	return d.Bool()
}

type grant struct {
	granted bool
	token   uint64
}

func decodeGrant(d *wire.Decoder) grant {
	if d.Kind() == wire.LockNotAcquired {
		return grant{}
	}
	d.Expect(wire.LockGranted)
	return grant{granted: true, token: d.Uint64()}
}

func decodeLockState(d *wire.Decoder) LockState {
	d.Expect(wire.LockState)
	state := LockState{Revision: d.Uint64(), Held: d.Bool()}
	if state.Held {
		state.Session, state.Token = d.Uint64(), d.Uint64()
	}
	state.Waiters = int(d.Uint32())
	return state
}
