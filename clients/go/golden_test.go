package holdfast

import (
	"bytes"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

const (
	goldenDir      = "../../protocol/tests/golden"
	goldenID       = 0x0102030405060708
	goldenChecksum = 0xb8525202
)

var goldenCluster = clusterID{0xff, 0xee, 0xdd, 0xcc, 0xbb, 0xaa, 0x99, 0x88, 0x77, 0x66, 0x55, 0x44, 0x33, 0x22, 0x11}

func golden(tb testing.TB, name string) []byte {
	tb.Helper()
	data, err := os.ReadFile(filepath.Join(goldenDir, name+".bin"))
	if err != nil {
		tb.Fatal(err)
	}
	return data
}

func firstFrame(data []byte) (wire.Frame, bool) {
	var r wire.Reader
	_ = r.Fill(bytes.NewReader(data))
	frame, ok, _ := r.Next(math.MaxInt32)
	return frame, ok
}

func goldenRequests() map[string]request {
	berlin, bonn, jobs := []byte("Berlin"), []byte("Bonn"), Prefix("jobs/")
	ephemeral := Ephemeral(&Session{id: 5})
	orders := func(ops ...logOp) logWriteRequest {
		for i := range ops {
			ops[i].log = "orders"
		}
		return logWriteRequest{logOps: ops}
	}
	with := func(req logWriteRequest, options ...AppendOption) logWriteRequest {
		for _, option := range options {
			option.applyToAppend(&req)
		}
		return req
	}
	messages, billing := [][]byte{[]byte("paid"), nil, []byte("sent")}, cursor{true, "billing", 9}
	toOrders, later := WithAppend("orders", messages...), time.Now().Add(time.Second)
	id := []Header{{"id", []byte("a")}}
	keyed := []Message{{Value: []byte("paid"), Key: []byte("17"), Headers: id}, {Value: []byte("sent")}, {Value: []byte("done"), Headers: id}}
	produce := with(orders(logOp{tag: logAdvance, cursor: cursor{false, "shop", 9}, sequence: 2, number: 13}), toOrders)
	withFingerprint := orders(produce.logOps[0], produce.logOps[1], logOp{tag: logSaveFingerprint, cursor: cursor{name: "shop"}, number: 13, checksum: goldenChecksum})
	return map[string]request{
		"log_append":       with(orders(), toOrders),
		"log_append_after": with(orders(), toOrders, ExpectLast(9), WithOps(Require(Holds("job", 41)))),
		"log_append_keyed": with(orders(), WithAppendMessages("orders", keyed...)),
		"log_open":         orders(logOp{tag: logOpen, cursor: billing}),
		"log_open_at":      orders(logOp{tag: logOpenAt, cursor: billing, number: math.MaxUint64}),
		"log_produce":      produce,
		"log_commit": with(orders(logOp{tag: logAdvance, cursor: billing, sequence: 2, number: 13}),
			WithOps(OpPut("city", berlin)), WithAppend("invoices", messages...)),
		"log_move":                orders(logOp{tag: logMove, cursor: billing, number: 11}),
		"log_forget":              orders(logOp{tag: logForget, cursor: cursor{epoch: 9}}),
		"log_trim":                orders(logOp{tag: logTrim, number: 11}),
		"log_retain":              orders(logOp{tag: logRetain, retention: Retention{time.Minute, 1 << 30}}),
		"log_delete":              orders(logOp{tag: logDelete}),
		"log_read_beginning":      logReadRequest{log: "orders"},
		"log_read_position":       logReadRequest{log: "orders", id: 7, start: FromPosition(11), waitUntil: later},
		"log_read_time":           logReadRequest{log: "orders", start: FromTime(time.UnixMilli(1_700_000_000_000))},
		"log_read_end":            logReadRequest{log: "orders", start: FromEnd(), waitUntil: later},
		"log_read_last":           logReadRequest{log: "orders", start: FromLast(20)},
		"log_read_prefix":         logReadRequest{log: "or", isPrefix: true, token: []byte("token"), start: FromPosition(11), waitUntil: later, consumer: &billing},
		"log_limit":               orders(logOp{tag: logLimit, retention: Retention{Age: time.Minute}}),
		"log_consume":             logReadRequest{log: "orders", id: 7, start: FromPosition(11), waitUntil: later, consumer: &billing},
		"log_producers":           logProducersRequest{"orders", Key("shop")},
		"log_produce_fingerprint": withFingerprint,
		"log_list":                logListRequest{Prefix("or")},

		"hello_version_10":            helloRequest{1, 10, nil, "golden", login{}},
		"hello_any_cluster":           helloRequest{versionMin, versionMax, nil, "golden", login{}},
		"hello_one_cluster":           helloRequest{versionMin, versionMax, &goldenCluster, "golden", login{}},
		"ping":                        emptyRequest(wire.Ping),
		"status":                      emptyRequest(wire.Status),
		"figures":                     emptyRequest(wire.Figures),
		"put":                         putRequest{"city", berlin},
		"put_in_session":              putRequest{"city", berlin},
		"delete":                      deleteRequest{"city"},
		"delete_range":                deleteRangeRequest{jobs},
		"delete_range_to_end":         deleteRangeRequest{From("j")},
		"compare_and_set_absent":      compareRequest{key: "city", expect: ExpectAbsent(), value: berlin},
		"compare_and_set_value":       compareRequest{key: "city", expect: ExpectValue(bonn), value: berlin},
		"compare_and_delete_revision": compareRequest{key: "city", expect: ExpectRevision(9), deletes: true},
		"transaction_on_values":       txnRequest{Require(EveryValue(jobs, Equal, []byte("done")))},
		"transaction_on_counter":      txnRequest{Require(Counter("stock", Greater, -1))},
		"transaction_log_append":      txnRequest{OpLogAppend("orders", messages...).After(9)},
		"transaction": txnRequest{
			Require(Holds("job", 41)),
			If(Value("city", Equal, bonn), Version(jobs, Less, 5), CreateRevision(jobs, Greater, 1), ModRevision(jobs, NotEqual, 9)).
				Then(OpPut("city", berlin, ephemeral)).Else(OpGet("city")),
			OpDelete(jobs), OpAdd("count", -2), OpPutSequential("queue/", []byte("job"), ephemeral), OpAdvance("register", 41),
		},
		"append": appendRequest{txnRequest{
			Require(Holds("orders", 7)), OpPutNumbered("orders/", []byte("paid")), OpPutNumbered("orders/", []byte("sent"), WithTTL(time.Minute)),
		}},
		"compact":         numberRequest{wire.Compact, 9},
		"keep_place":      keepPlaceRequest{"index", 9},
		"readers":         readersRequest{},
		"get":             getRequest{key: "city"},
		"get_stale":       getRequest{readOptions{stale: true}, "city"},
		"get_at":          getRequest{readOptions{revision: 9}, "city"},
		"scan":            newScan(AllKeys(), nil),
		"scan_descending": newScan(jobs, []RangeOption{Stale(), AtRevision(9), Descending(), Limit(10), KeysOnly(), CreatedIn(2, 7), ModifiedIn(5, 9)}),
		"count":           countRequest{keys: AllKeys()},
		"count_at":        countRequest{readOptions{revision: 9}, Between("a", "c")},
		"history":         historyRequest{key: "city"},
		"history_before":  historyRequest{key: "city", before: 9, limit: 10},
		"watch":           watchRequest{keys: jobs, wait: true},
		"watch_on":        watchRequest{keys: Key("city"), after: &Position{9, 2}, only: onlyDeletes, previous: true, keysOnly: true},
		"watch_open":      watchRequest{keys: jobs, after: &Position{Revision: 9}, previous: true, wait: true, stream: true},
		"watch_cancel":    numberRequest{wire.WatchCancel, 7},
		"watch_progress":  emptyRequest(wire.WatchProgress),

		"session_open":       sessionOpenRequest{[16]byte{77}, 10 * time.Second, "worker 3"},
		"session_keep_alive": numberRequest{wire.SessionKeepAlive, 5},
		"session_close":      numberRequest{wire.SessionClose, 5},
		"lock_claim":         newLockOptions("job", []LockOption{Together("tool"), Semaphore(3), LockDelay(15 * time.Second), MaxWait(2 * time.Second)}).claim,
		"lock_release":       releaseRequest{"job", 41},
		"lock_revoke":        releaseRequest{"job", 41},
		"lock_query":         lockQueryRequest{"job"},
	}
}

func TestRequestsHaveTheirGoldenBytes(t *testing.T) {
	// The clock is frozen, so a lock's remaining wait is exact.
	synctest.Test(t, func(t *testing.T) {
		for name, req := range goldenRequests() {
			from := origin{5, 18, 17}
			if name == "put" || name == "lock_revoke" || req.kind() == wire.LogWrite && name != "log_append_after" {
				from = origin{}
			}
			var e wire.Encoder
			e.Begin(nil, 1<<20)
			encodeBody(&e, req, from)
			if got, _ := e.End(wire.Header{Kind: req.kind(), ID: goldenID}); !bytes.Equal(got, golden(t, name)) {
				t.Errorf("%s:\n got %x\nwant %x", name, got, golden(t, name))
			}
		}
	})
}

func anyReply[R any](decode func(*wire.Decoder) R) func(*wire.Decoder) any {
	return func(d *wire.Decoder) any { return decode(d) }
}

// decoders has every decoder, by the kind of reply that it accepts.
var decoders = map[wire.Kind]func(*wire.Decoder) any{
	wire.Welcome: anyReply(decodeWelcome), wire.NodeStatus: anyReply(decodeNodeStatus),
	wire.PutDone: anyReply(decodePutDone), wire.Deleted: anyReply(decodeDeleted),
	wire.Compared: anyReply(decodeCompared), wire.Compacted: anyReply(decodeCompacted),
	wire.TransactionDone: anyReply(decodeTxnDone), wire.PlaceKept: anyReply(decodePlaceKept),
	wire.Got: anyReply(decodeGot), wire.RangePage: anyReply(decodePage),
	wire.Counted: anyReply(decodeCounted), wire.HistoryPage: anyReply(decodeHistoryPage),
	wire.Events: anyReply(decodeEvents), wire.ReaderList: anyReply(decodeReaders),
	wire.WatchProgressed: anyReply(decodeWatchProgressed), wire.SessionOpened: anyReply(decodeSessionOpened),
	wire.SessionAlive: anyReply(decodeSessionAlive), wire.SessionClosed: anyReply(decodeSessionClosed),
	wire.LockGranted: anyReply(decodeGrant), wire.LockNotAcquired: anyReply(decodeGrant),
	wire.LockReleased: anyReply(decodeLockReleased), wire.LockState: anyReply(decodeLockState),
	wire.LogWritten: anyReply(decodeLogWritten), wire.LogPage: anyReply(decodeUnpackedPage),
	wire.LogStatuses: anyReply(decodeLogList), wire.LogDescriptions: anyReply(decodeLogList),
	wire.LogProducerList: anyReply(decodeProducerPage), wire.FigureList: anyReply(decodeFigures),
	wire.LogPrefixPage: anyReply(decodeUnpackedPage), wire.Error: anyReply(decodeRefusal),
}

type unpackedPage struct {
	id, next uint64
	more     bool
	messages []Message
}

func decodeUnpackedPage(d *wire.Decoder) unpackedPage {
	r := LogReader{page: logReadRequest{log: "orders", isPrefix: d.Kind() == wire.LogPrefixPage}.decodePage(d)}
	page := unpackedPage{id: r.page.id, next: r.page.next, more: r.page.more}
	for len(r.page.batches) > 0 {
		var message Message
		r.take(&message)
		page.messages = append(page.messages, message)
	}
	return page
}

func goldenReplies() map[string]any {
	item := func(key, value string) *Item {
		return &Item{Key: key, Value: []byte(value), CreateRevision: 2, ModRevision: 9, Version: 3}
	}
	leader, at := &member{2, "127.0.0.1:7401"}, time.UnixMilli(1_700_000_000_000)
	message := func(position uint64, after time.Duration, value string) Message {
		return Message{Position: position, Time: at.Add(after * time.Millisecond), Value: []byte(value), Log: "orders"}
	}
	list := func(missed bool, lag time.Duration) logList {
		return logList{true, []LogStatus{{
			Name: "orders", First: 11, Last: 303, Messages: 6, Bytes: 45, Retention: Retention{time.Minute, 1 << 30},
			Producers: 2, Consumers: []ConsumerStatus{{"billing", 13, 4, missed, lag}},
		}}}
	}
	done := message(303, 0, "done")
	done.Headers = []Header{{"id", []byte("a")}}
	changed, last := notDone(ErrConditionFailed, "the log has changed"), uint64(303)
	changed.lastPosition = &last
	return map[string]any{
		"log_written": logWritten{12, 10, 1 << 20},
		"log_page": unpackedPage{7, 304, true, []Message{
			message(11, -1000, ""), message(12, -1000, "sent"), message(300, 0, "done"),
			message(301, 5, "paid"), message(302, 5, ""), message(303, 5, "sent"),
		}},
		"log_prefix_page":  unpackedPage{0, 304, true, []Message{message(302, 0, "sent"), done}},
		"log_page_empty":   unpackedPage{next: 1},
		"log_statuses":     list(false, 0),
		"log_descriptions": list(true, 2500*time.Millisecond),
		"log_producer_list": producerPage{true, []storedProducer{
			{ProducerStatus: ProducerStatus{"old", 2}}, {ProducerStatus{"shop", 13}, fingerprint{goldenChecksum, true}},
		}},

		"welcome":                welcome{versionMax, goldenCluster, 1, leader, 1_060_864, 4096, 16 << 20},
		"welcome_without_leader": welcome{versionMax, goldenCluster, 1, nil, 1_060_864, 4096, 16 << 20},
		"node_status":            nodeStatus{leader, []member{{2, "127.0.0.1:7412"}, {3, "127.0.0.1:7413"}, {4, "127.0.0.1:7414"}, {5, "127.0.0.1:7415"}}},
		"figure_list":            map[string]uint64{"history_revision": 4, "history_ms": 90_000},
		"put_done":               uint64(12),
		"deleted":                DeleteResult{Revision: 12, Deleted: 3},
		"compared_swapped":       CompareResult{Swapped: true, Revision: 12, ModRevision: 12},
		"compared_not_swapped":   CompareResult{Revision: 12, ModRevision: 9},
		"compacted":              uint64(9),
		"transaction_done": TxnResult{12, []OpResult{
			{}, {tag: resultIf, Results: []OpResult{{tag: resultItems, Items: []Item{*item("city", "Bonn")}}}},
			{tag: resultDeleted, Deleted: 3}, {tag: resultSum, Sum: -2}, {tag: resultKey, Key: "queue/00000000000000000012"},
		}},
		"transaction_appended": TxnResult{12, []OpResult{{tag: resultAppended, First: 10, Last: 12}}},
		"place_kept":           struct{}{},
		"got":                  GetResult{*item("", "Berlin"), true, 12},
		"got_nothing":          GetResult{Revision: 12},
		"range_page":           Page{[]Item{*item("a", "1"), *item("b", "")}, 12, true},
		"range_page_empty":     Page{[]Item{}, 12, false},
		"counted":              uint64(80),
		"history_page":         historyPage{true, []Change{{11, nil}, {9, item("", "Bonn")}}},
		"history_page_empty":   historyPage{false, []Change{}},
		"events": batch{upto: Position{Revision: 11}, events: []Event{
			{Revision: 9, Key: "city", Item: item("city", "Bonn"), Time: at, User: "ada"},
			{Revision: 11, Key: "city", Previous: item("city", "Bonn"), Time: at, User: "ada"},
		}},
		"events_none":         batch{upto: Position{Revision: 12}, events: []Event{}},
		"reader_list":         []ReaderOffset{{"index", 9}},
		"watch_progressed":    uint64(12),
		"session_opened":      sessionOpened{5, 10 * time.Second},
		"session_alive":       uint64(10_000),
		"session_closed":      true,
		"lock_granted":        grant{true, 41},
		"lock_not_acquired":   grant{},
		"lock_released":       struct{}{},
		"lock_state_held":     LockState{Revision: 12, Held: true, Session: 5, Token: 41, Waiters: 2},
		"lock_state_free":     LockState{Revision: 12},
		"error_not_leader":    refusal{err: notDone(ErrNotLeader, "node 2 at 127.0.0.1:7401 leads")},
		"error_retry_after":   refusal{notDone(ErrTooManyRequests, "slow down"), 100 * time.Millisecond},
		"error_last_position": refusal{err: changed},
		"error_unknown":       refusal{err: &Error{Code: ErrLeadershipLost, Message: "a new leader came"}},
	}
}

func TestGoldenRepliesDecode(t *testing.T) {
	untested := make(map[wire.Kind]bool)
	for kind := range decoders {
		untested[kind] = true
	}
	for name, want := range goldenReplies() {
		frame, ok := firstFrame(golden(t, name))
		if !ok || frame.ID != goldenID {
			t.Fatalf("%s is no frame with the golden ID", name)
		}
		delete(untested, frame.Kind)
		if got, err := decodeFrame(frame.Kind, frame.Body, decoders[frame.Kind]); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %v\n got %+v\nwant %+v", name, err, got, want)
		}
		for size := range len(frame.Body) {
			lacksOnlyExtension := name == "error_last_position" && size == len(frame.Body)-(2+4+8)
			if _, err := decodeFrame(frame.Kind, frame.Body[:size], decoders[frame.Kind]); err == nil && !lacksOnlyExtension {
				t.Errorf("%s decodes without its last %d bytes", name, len(frame.Body)-size)
			}
		}
	}
	if len(untested) > 0 {
		t.Errorf("kinds without a sample: %v", untested)
	}
}

// FuzzReplies checks that no body makes a decoder panic, and that a decoder accepts a body only
// as its own kind, and only without further bytes.
func FuzzReplies(f *testing.F) {
	for name := range goldenReplies() {
		frame, _ := firstFrame(golden(f, name))
		f.Add(uint8(frame.Kind), frame.Body)
		f.Add(uint8(frame.Kind), golden(f, name))
	}
	f.Add(uint8(wire.TransactionDone), append(make([]byte, 8), bytes.Repeat([]byte{1, 0, 0, 0, resultIf, 0}, 1000)...))
	f.Fuzz(func(t *testing.T, kind uint8, body []byte) {
		firstFrame(body)
		decode := decoders[wire.Kind(kind)]
		if decode == nil {
			return
		}
		if _, err := decodeFrame(wire.Kind(kind), body, decode); err != nil {
			return
		}
		if _, err := decodeFrame(wire.Pong, body, decode); err == nil {
			t.Error("the body decodes as another kind too")
		}
		if _, err := decodeFrame(wire.Kind(kind), append(bytes.Clone(body), 0), decode); err == nil {
			t.Error("the body decodes with a trailing byte too")
		}
	})
}
