package holdfast

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

// A fakeLog answers the opens of an unnamed producer, and holds its batches for the test.
type fakeLog struct {
	mu      sync.Mutex
	epoch   uint64
	batches []fakeBatch
}

type fakeBatch struct {
	fakeRequest
	epoch, sequence uint64
}

func withProducer(t *testing.T, test func(*testing.T, *fakeLog, *Producer)) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		l := new(fakeLog)
		n.handle(wire.LogWrite, func(r fakeRequest) {
			// The origin, the lengths of two lists and the log's name precede the tag.
			const tagAt = 24 + 2*4 + 4 + len("log")
			l.mu.Lock()
			defer l.mu.Unlock()
			if fields := r.body[tagAt+6:]; r.body[tagAt] == logAdvance {
				l.batches = append(l.batches, fakeBatch{r, binary.LittleEndian.Uint64(fields), binary.LittleEndian.Uint64(fields[8:])})
				return
			}
			l.epoch++
			r.written(l.epoch, 0)
		})
		test(t, l, must(n.client.Log("log").NewProducer(t.Context(), ProducerOptions{})))
	})
}

func (r fakeRequest) written(revision, number uint64) {
	r.send(wire.LogWritten, func(e *wire.Encoder) {
		e.Uint64(revision)
		e.Uint64(number)
		e.Uint32(1 << 20)
	})
}

// expect returns the batches that have arrived since the last call, and checks their numbers.
func (l *fakeLog) expect(t *testing.T, epoch uint64, sequences ...uint64) []fakeBatch {
	t.Helper()
	time.Sleep(time.Second)
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	batches := l.batches
	l.batches = nil
	if !slices.EqualFunc(batches, sequences, func(b fakeBatch, s uint64) bool { return b.epoch == epoch && b.sequence == s }) {
		for _, b := range batches {
			t.Logf("got batch %d of epoch %d", b.sequence, b.epoch)
		}
		t.Fatalf("want the batches %v of epoch %d", sequences, epoch)
	}
	return batches
}

// sendBatches seals one batch for each receipt.
func sendBatches(ctx context.Context, p *Producer, count int) (receipts []Receipt) {
	for range count {
		receipts = append(receipts, must(p.Send(ctx, []byte("message"))))
		p.mu.Lock()
		p.seal()
		p.mu.Unlock()
	}
	return receipts
}

func TestProducerCountsItsWindowFromTheOldestBatch(t *testing.T) {
	withProducer(t, func(t *testing.T, l *fakeLog, p *Producer) {
		receipts := sendBatches(t.Context(), p, producerBatchesMax)
		batches := l.expect(t, 1, 0, 1, 2, 3, 4)
		batches[1].written(9, 20)
		l.expect(t, 1)
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := p.Send(short, nil)
		wantError(t, err, ErrTimeout, NotDone)
		_, err = receipts[1].Wait(short)
		wantError(t, err, ErrTimeout, Unknown)

		batches[0].written(9, 10)
		l.expect(t, 1, 5, 6)
		if position := must(receipts[1].Wait(t.Context())); position != 20 {
			t.Errorf("the second message has position %d", position)
		}
	})
}

func TestProducerRetriesInOrderAndThenPipelinesAgain(t *testing.T) {
	withProducer(t, func(t *testing.T, l *fakeLog, p *Producer) {
		sendBatches(t.Context(), p, 3)
		l.expect(t, 1, 0, 1, 2)[0].conn.Close()
		first := l.expect(t, 1, 0)[0]
		sendBatches(t.Context(), p, 2)
		first.written(9, 10)
		l.expect(t, 1, 1)[0].written(9, 11)
		l.expect(t, 1, 2)[0].written(9, 12)
		l.expect(t, 1, 3, 4)
	})
}

// A brief full disk failed the producer, and dropped its messages.
func TestProducerWaitsThroughAShortageWithOnlyItsOldestBatch(t *testing.T) {
	withProducer(t, func(t *testing.T, l *fakeLog, p *Producer) {
		sendBatches(t.Context(), p, 1)
		l.expect(t, 1, 0)[0].refuse(ErrResourceExhausted, 0)
		synctest.Wait()
		// These batches followed the refused one at once, and the node wrote each of them twice.
		sendBatches(t.Context(), p, 2)
		l.expect(t, 1, 0)[0].refuse(ErrResourceExhausted, 0)
		l.expect(t, 1, 0)[0].written(9, 10)
		for i, batch := range l.expect(t, 1, 1, 2) {
			batch.written(9, uint64(11+i))
		}
		if err := p.Flush(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

func TestProducerBacksOffDuringAShortageUntilItsTimeout(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		opened, full := func(r fakeRequest) { r.written(1, 0) }, func(r fakeRequest) { r.refuse(ErrResourceExhausted, 0) }
		n.handle(wire.LogWrite, inTurn(opened, full))
		p := must(n.client.Log("log").NewProducer(t.Context(), ProducerOptions{}))
		started := time.Now()
		sendBatches(t.Context(), p, 1)
		wantError(t, p.Flush(t.Context()), ErrResourceExhausted, NotDone)
		took, attempts := time.Since(started), n.count(wire.LogWrite)
		if took != producerTimeoutDefault || attempts > int(producerTimeoutDefault/time.Second) {
			t.Errorf("the producer failed after %v and %d attempts", took, attempts)
		}
	})
}

// Closing a client discarded the messages of its producers, and returned no error.
func TestClientCloseCountsTheMessagesThatItCannotStore(t *testing.T) {
	withProducer(t, func(t *testing.T, l *fakeLog, p *Producer) {
		client := p.log.kv.client
		open := func() *Producer { return must(p.log.NewProducer(t.Context(), ProducerOptions{})) }
		unreported, reported, idle := open(), open(), open()
		sendBatches(t.Context(), unreported, 1)
		l.expect(t, 2, 0)[0].refuse(ErrPermissionDenied, 0)
		sendBatches(t.Context(), reported, 1)
		l.expect(t, 3, 0)[0].refuse(ErrPermissionDenied, 0)
		wantError(t, reported.Flush(t.Context()), ErrPermissionDenied, NotDone)
		for range 20 {
			must(p.Send(t.Context(), nil))
		}

		err := client.Close()
		wantError(t, err, ErrTimeout, Unknown)
		if !strings.Contains(fmt.Sprint(err), " 21 unsent messages") {
			t.Errorf("the error does not count the messages: %v", err)
		}
		_, err = idle.Send(t.Context(), nil)
		wantError(t, err, ErrClosed, NotDone)
	})
}

func TestClientDoesNotKeepAnIdleProducer(t *testing.T) {
	withProducer(t, func(t *testing.T, l *fakeLog, p *Producer) {
		sendBatches(t.Context(), p, 1)
		l.expect(t, 1, 0)[0].written(9, 10)
		synctest.Wait()
		if len(p.log.kv.client.producers.members) > 0 {
			t.Error("the client still refers to the producer")
		}
	})
}

func TestFailedBatchFailsAllLaterOnesWithItsCertainty(t *testing.T) {
	for _, code := range []Code{ErrConditionFailed, ErrFenced} {
		withProducer(t, func(t *testing.T, l *fakeLog, p *Producer) {
			receipts := sendBatches(t.Context(), p, 2)
			receipts = append(receipts, must(p.Send(t.Context(), nil)))
			// The lost attempt may have taken effect, so not even an unnamed producer may continue.
			l.expect(t, 1, 0, 1)[0].conn.Close()
			l.expect(t, 1, 0)[0].refuse(code, 0)
			l.expect(t, 1)
			for _, receipt := range receipts {
				_, err := receipt.Wait(t.Context())
				wantError(t, err, code, Unknown)
			}
			_, err := p.Send(t.Context(), nil)
			wantError(t, err, code, Unknown)
			wantError(t, p.Close(t.Context()), code, Unknown)
		})
	}
}

func TestUnnamedProducerReplacesAnExpiredCursor(t *testing.T) {
	withProducer(t, func(t *testing.T, l *fakeLog, p *Producer) {
		receipts := sendBatches(t.Context(), p, 3)
		batches := l.expect(t, 1, 0, 1, 2)
		batches[0].written(9, 10)
		batches[1].refuse(ErrFenced, 0)
		for i, batch := range l.expect(t, 2, 0, 1) {
			batch.written(9, uint64(11+i))
		}
		for i, receipt := range receipts {
			if position := must(receipt.Wait(t.Context())); position != uint64(10+i) {
				t.Errorf("message %d has position %d", i, position)
			}
		}
	})
}

func TestProducerFailsAfterItsOwnTimeout(t *testing.T) {
	withProducer(t, func(t *testing.T, _ *fakeLog, p *Producer) {
		started := time.Now()
		sendBatches(t.Context(), p, 2)
		wantError(t, p.Flush(t.Context()), ErrTimeout, Unknown)
		if took := time.Since(started); took != producerTimeoutDefault {
			t.Errorf("the producer failed after %v", took)
		}
	})
}

func TestSendAllocatesNothingPerMessage(t *testing.T) {
	withProducer(t, func(t *testing.T, l *fakeLog, p *Producer) {
		ctx, message := t.Context(), make([]byte, 256)
		sendBatches(ctx, p, 2)
		l.expect(t, 1, 0, 1)
		if allocations := testing.AllocsPerRun(900, func() { must(p.Send(ctx, message)) }); allocations != 0 {
			t.Errorf("Send allocates %v times", allocations)
		}
	})
}
