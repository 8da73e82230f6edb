package holdfast

import (
	"context"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"holdfast.invalid/holdfast/internal/packed"
	"holdfast.invalid/holdfast/internal/wire"
)

func (r fakeRequest) emptyPage(t *testing.T) {
	page, _ := firstFrame(golden(t, "log_page_empty"))
	r.send(wire.LogPage, func(e *wire.Encoder) {
		for _, b := range page.Body {
			e.Uint8(b)
		}
	})
}

// A reader that had not found the end reported position 0, from which a program replayed the log.
func TestReaderReportsThatItCouldNotDetermineTheEnd(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		log := n.client.Log("log")
		_, err := log.OpenReader(t.Context(), FromEnd())
		wantError(t, err, ErrTimeout, NotDone)
		reader := log.NewReader(FromEnd())
		if reader.Position() != math.MaxUint64 {
			t.Errorf("the position is %d", reader.Position())
		}
		n.handle(wire.LogRead, func(r fakeRequest) { r.emptyPage(t) })
		_, err = reader.TryNext(t.Context())
		wantError(t, err, ErrTimeout, NotDone)
		if must(reader.TryNext(t.Context())); reader.Position() != 1 {
			t.Errorf("the position is %d", reader.Position())
		}
	})
}

// countPolls returns the number of long polls that an idle reader sends for some short calls.
func countPolls(t *testing.T, n *fakeNode, reader *LogReader, kind wire.Kind) int {
	const calls = 10
	for range calls {
		must(reader.TryNext(t.Context()))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		_, err := reader.Next(ctx)
		cancel()
		wantError(t, err, context.DeadlineExceeded, NotDone)
	}
	return n.count(kind) - calls
}

// A node keeps an abandoned long poll for 30 s, so each short call must not leave another one.
func TestShortCallsShareOneLongPoll(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.LogRead, func(r fakeRequest) {
			if waits := r.body[len(r.body)-1] == 1; !waits {
				r.emptyPage(t)
			}
		})
		if polls := countPolls(t, n, n.client.Log("log").NewReader(FromBeginning()), wire.LogRead); polls != 1 {
			t.Errorf("the reader has sent %d long polls", polls)
		}
	})
}

// prefixRead has the fields of a request for a prefix that change from page to page.
type prefixRead struct {
	position   uint64
	wait, skip bool
	token      string
}

func (r fakeRequest) prefixRead() (read prefixRead) {
	var d wire.Decoder
	d.Reset(r.Kind, r.body)
	if d.Text(); d.Uint8() == startPosition {
		read.position = d.Uint64()
	}
	read.wait, read.skip, read.token = d.Bool(), d.Bool(), d.Text()
	return read
}

// prefixPage returns a handler whose page has a batch of two messages at each of the positions.
func prefixPage(start, next uint64, more bool, token string, positions ...uint64) func(fakeRequest) {
	return func(r fakeRequest) {
		r.send(wire.LogPrefixPage, func(e *wire.Encoder) {
			e.Uint64(start)
			e.Uint64(next)
			e.Bool(more)
			e.String(token)
			e.Len(len(positions))
			for _, position := range positions {
				e.String(fmt.Sprint("log-", position))
				e.Uint64(position)
				e.Uint64(0)
				e.Bytes(packValues([][]byte{nil, nil}))
			}
		})
	}
}

func TestPrefixReaderKeepsItsPositionAndTokenWhenItSkips(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		var reads []prefixRead
		missed := refuseWith(ErrMessagesMissed, 0)
		reply := inTurn(
			prefixPage(1, 5, true, "a"), prefixPage(7, 10, false, "b", 6, 7, 9),
			missed, missed, refuseWith(ErrPermissionDenied, 0), prefixPage(10, 10, false, "c"),
		)
		n.handle(wire.LogPrefixRead, func(r fakeRequest) { reads = append(reads, r.prefixRead()); reply(r) })
		ctx, reader := t.Context(), n.client.LogPrefix("log-").NewReader(FromBeginning())
		var got []string
		for _, m := range must(reader.TryNext(ctx)) {
			got = append(got, fmt.Sprint(m.Position, " ", m.Log))
		}
		if want := []string{"7 log-7", "8 log-9", "9 log-9"}; !slices.Equal(got, want) {
			t.Errorf("got %q; want %q", got, want)
		}
		for i, code := range []Code{ErrMessagesMissed, ErrMessagesMissed, ErrPermissionDenied} {
			if i == 2 {
				reader.SkipMissed()
			}
			_, err := reader.TryNext(ctx)
			if wantError(t, err, code, NotDone); reader.Position() != 10 {
				t.Errorf("the position is %d", reader.Position())
			}
		}
		must(reader.TryNext(ctx))
		must(reader.TryNext(ctx))
		stuck, skipping := prefixRead{position: 10, token: "b"}, prefixRead{position: 10, skip: true, token: "b"}
		want := []prefixRead{{}, {position: 5, token: "a"}, stuck, stuck, skipping, skipping, {position: 10, token: "c"}}
		if !slices.Equal(reads, want) {
			t.Errorf("got %v; want %v", reads, want)
		}
	})
}

// A limit ended a call between a message and its restored copy, and a commit there skipped the copy.
func TestPositionPassesEqualPositionsTogether(t *testing.T) {
	newReader := func() *LogReader {
		r := &LogReader{messagesMax: 1, page: logPage{next: 7}}
		for _, position := range []uint64{5, 5, 6} {
			r.page.batches = append(r.page.batches, pageBatch{Cursor: must(packed.Open(packValues([][]byte{nil}), position, 0))})
		}
		return r
	}
	reader := newReader()
	if count := len(must(reader.Next(t.Context()))); count != 2 || reader.Position() != 6 {
		t.Errorf("got %d messages, and the position %d", count, reader.Position())
	}
	reader = newReader()
	for range reader.Messages(t.Context()) {
		break
	}
	if reader.Position() != 5 {
		t.Errorf("the position after one message is %d", reader.Position())
	}
}

func TestNewTokenDoesNotAbandonALongPoll(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.LogPrefixRead, func(r fakeRequest) {
			if read := r.prefixRead(); !read.wait {
				prefixPage(1, 1, false, read.token+"x")(r)
			}
		})
		if polls := countPolls(t, n, n.client.LogPrefix("").NewReader(FromBeginning()), wire.LogPrefixRead); polls != 1 {
			t.Errorf("the reader has sent %d long polls", polls)
		}
	})
}

func TestBoundedReadMakesNoRequestBeyondItsEnd(t *testing.T) {
	for end, want := range map[LogEnd]int{{}: 2, BeforePosition(2): 1, BeforePosition(0): 0} {
		withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
			n.handle(wire.LogPrefixRead, prefixPage(1, 3, false, "", 2))
			count := 0
			for message, err := range n.client.LogPrefix("").Messages(t.Context(), FromBeginning(), end) {
				if count++; must(message, err).Position != uint64(count) {
					t.Fatalf("message %d has the position %d", count, message.Position)
				}
			}
			if requests := n.count(wire.LogPrefixRead); count != want || requests != min(want, 1) {
				t.Errorf("%v: got %d messages with %d requests", end, count, requests)
			}
		})
	}
}

func TestPlainMessagesAreDeliveredWithoutAllocations(t *testing.T) {
	const runs = 100
	batch := must(packed.Open(packValues(make([][]byte, 2*runs)), 2*runs, 0))
	reader := LogReader{page: logPage{batches: []pageBatch{{batch, "log"}}}}
	var message Message
	if allocations := testing.AllocsPerRun(runs, func() { reader.take(&message) }); allocations != 0 {
		t.Errorf("a message takes %v allocations", allocations)
	}
}

func TestCallsOfVersion11AreNotSentToAnOlderNode(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.version = versionMin
		ctx, log, counter := t.Context(), n.client.Log("log"), Counter("stock", Greater, 0)
		errorOf := func(_ any, err error) error { return err }
		for _, err := range []error{
			errorOf(log.NewConsumer(ctx, "billing")),
			errorOf(log.NewProducer(ctx, ProducerOptions{Name: "shop"})),
			errorOf(log.Producers(ctx)),
			errorOf(log.NewConsumerFrom(ctx, "billing", FromEnd())),
			errorOf(log.OpenReader(ctx, FromLast(1))),
			errorOf(log.AppendMessages(ctx, []Message{{Key: []byte{}}})),
			errorOf(n.client.LogPrefix("").OpenReader(ctx, FromEnd())),
			errorOf(n.client.Txn(ctx, If().Else(OpLogAppend("log", nil)))),
			log.Retain(ctx, Retention{Bytes: 1}),
			errorOf(log.AppendWith(ctx, [][]byte{nil}, WithOps(Require(counter)))),
			errorOf(n.client.Txn(ctx, If().Else(If(counter)))),
			errorOf(n.client.Txn(ctx, Require(counter), OpPutNumbered("jobs/", nil))),
		} {
			wantError(t, err, ErrUnsupportedVersion, NotDone)
		}
	})
}
