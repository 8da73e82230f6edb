package holdfast

import (
	"context"
	"math"
	"testing"
	"time"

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

// A node keeps an abandoned long poll for 30 s, so each short call must not leave another one.
func TestShortCallsShareOneLongPoll(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.LogRead, func(r fakeRequest) {
			if waits := r.body[len(r.body)-1] == 1; !waits {
				r.emptyPage(t)
			}
		})
		const calls = 10
		reader := n.client.Log("log").NewReader(FromBeginning())
		for range calls {
			must(reader.TryNext(t.Context()))
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, err := reader.Next(ctx)
			cancel()
			wantError(t, err, context.DeadlineExceeded, NotDone)
		}
		if polls := n.count(wire.LogRead) - calls; polls != 1 {
			t.Errorf("the reader has sent %d long polls", polls)
		}
	})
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
			log.Retain(ctx, Retention{Bytes: 1}),
			errorOf(log.AppendWith(ctx, [][]byte{nil}, WithOps(Require(counter)))),
			errorOf(n.client.Txn(ctx, If().Else(If(counter)))),
			errorOf(n.client.Txn(ctx, Require(counter), OpPutNumbered("jobs/", nil))),
		} {
			wantError(t, err, ErrUnsupportedVersion, NotDone)
		}
	})
}
