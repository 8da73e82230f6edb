package holdfast

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

func wantError(t *testing.T, err, target error, certainty Certainty) {
	t.Helper()
	if !errors.Is(err, target) || CertaintyOf(err) != certainty {
		t.Errorf("got %v; want %v with the outcome %v", err, target, certainty)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func answerPut(r fakeRequest) { r.reply(wire.PutDone, 12) }

func hangUp(r fakeRequest) { r.conn.Close() }

// deletion answers a watch with one event.
func deletion(key string, revision uint64) func(fakeRequest) {
	return func(r fakeRequest) {
		r.send(wire.Events, func(e *wire.Encoder) {
			e.Uint64(revision)
			e.Uint64(0)
			e.Bool(false)
			e.Len(1)
			e.Uint64(revision)
			e.Uint64(0)
			e.String("")
			e.String(key)
			e.Uint16(0)
		})
	}
}

func refuseWith(code Code, certainty uint8) func(fakeRequest) {
	return func(r fakeRequest) { r.refuse(code, certainty) }
}

func TestWriteIsRepeatedOnlyIfThatIsSafe(t *testing.T) {
	farewell := func(code Code, certainty uint8) func(fakeRequest) {
		return func(r fakeRequest) {
			r.ID = 0
			r.refuse(code, certainty)
		}
	}
	for name, c := range map[string]struct {
		inSession     bool
		first, second func(fakeRequest)
		want          error
		certainty     Certainty
		attempts      int
	}{
		"refused":           {false, refuseWith(ErrTooManyRequests, 0), answerPut, nil, Done, 2},
		"graceful shutdown": {false, farewell(ErrShuttingDown, 0), answerPut, nil, Done, 2},
		"expired login":     {false, farewell(ErrUnavailable, 0), answerPut, nil, Done, 2},
		"failed node":       {false, farewell(ErrUnavailable, 2), answerPut, ErrUnavailable, Unknown, 1},
		"invalid frame":     {false, farewell(ErrBadFrame, 0), answerPut, ErrUnavailable, Unknown, 1},
		"lost leadership":   {false, refuseWith(ErrLeadershipLost, 2), answerPut, ErrLeadershipLost, Unknown, 1},
		"lost connection":   {false, hangUp, answerPut, ErrOutcomeUnknown, Unknown, 1},
		"applied":           {false, refuseWith(ErrUnavailable, 1), answerPut, ErrUnavailable, Done, 1},
		"unknown code":      {false, refuseWith(999, 0), answerPut, Code(999), NotDone, 1},
		"unknown certainty": {false, refuseWith(ErrUnavailable, 7), answerPut, ErrUnavailable, Unknown, 1},
		"session":           {true, hangUp, answerPut, nil, Done, 2},
		"later refusal":     {true, hangUp, refuseWith(ErrResourceExhausted, 0), ErrResourceExhausted, Unknown, 2},
		"later verdict":     {true, hangUp, refuseWith(ErrConditionFailed, 0), ErrConditionFailed, NotDone, 2},
	} {
		t.Run(name, func(t *testing.T) {
			withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
				kv := n.client.KV
				if c.inSession {
					kv = must(n.client.NewSession(t.Context())).KV
				}
				n.handle(wire.Put, inTurn(c.first, c.second))
				_, err := kv.Put(t.Context(), "key", nil)
				wantError(t, err, c.want, c.certainty)
				if n.count(wire.Put) != c.attempts {
					t.Errorf("%d attempts, want %d", n.count(wire.Put), c.attempts)
				}
			})
		})
	}
}

func TestWriteOnAReplacedConnectionCountsAsSent(t *testing.T) {
	for name, c := range map[string]struct {
		inSession bool
		// late is what the node does on the old connection after its replacement.
		late      func(fakeRequest)
		want      error
		certainty Certainty
		attempts  int
	}{
		"late reply": {false, answerPut, nil, Done, 1},
		"lost reply": {false, hangUp, ErrOutcomeUnknown, Unknown, 1},
		"session":    {true, answerPut, ErrResourceExhausted, Unknown, 2},
	} {
		t.Run(name, func(t *testing.T) {
			withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
				kv := n.client.KV
				if c.inSession {
					kv = must(n.client.NewSession(t.Context())).KV
				}
				n.handle(wire.Put, inTurn(func(r fakeRequest) {
					synctest.Wait()
					n.client.data.current.Swap(nil).retire()
					c.late(r)
				}, refuseWith(ErrResourceExhausted, 0)))
				_, err := kv.Put(t.Context(), "key", nil)
				if wantError(t, err, c.want, c.certainty); n.count(wire.Put) != c.attempts {
					t.Errorf("%d attempts, want %d", n.count(wire.Put), c.attempts)
				}
			})
		})
	}
}

func TestOnlyUnsentWritesOfABrokenConnectionAreRepeated(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		broken := make(chan struct{})
		n.handle(wire.Put, inTurn(answerPut, func(r fakeRequest) { <-broken; hangUp(r) }, answerPut))
		var group sync.WaitGroup
		put := func(ctx context.Context, want error, certainty Certainty) {
			group.Go(func() {
				_, err := n.client.Put(ctx, "key", nil)
				wantError(t, err, want, certainty)
			})
			synctest.Wait()
		}
		ctx := t.Context()
		must(n.client.Put(ctx, "key", nil))
		synctest.Wait()
		put(ctx, ErrOutcomeUnknown, Unknown) // The node has read this write.
		put(ctx, ErrOutcomeUnknown, Unknown) // This write blocks the writer.
		put(ctx, nil, Done)                  // This write is only encoded.
		n.client.data.connection().pause(time.Second)
		put(ctx, nil, Done) // This write and the next one are queued.
		abandoned, cancel := context.WithCancel(ctx)
		put(abandoned, context.Canceled, NotDone)
		cancel()
		synctest.Wait()
		close(broken)
		group.Wait()
	})
}

// Each of these events can occur after a call has chosen its connection.
func TestCallIsNotSentAfterItsContextScopeOrConnectionHasEnded(t *testing.T) {
	for _, event := range []string{"context", "scope", "retired", "closed"} {
		withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
			// An unanswered write keeps a retired connection open.
			go n.client.Put(t.Context(), "key", nil)
			synctest.Wait()
			conn := n.client.data.connection()
			ctx, cancel := context.WithCancel(t.Context())
			scope, endScope := context.WithCancel(t.Context())
			call := newCall(ctx, operation{request: emptyRequest(wire.Ping), lane: conn.lane, scope: scope})
			map[string]func(){
				"context": cancel, "scope": endScope, "retired": conn.retire, "closed": func() { conn.close(errNoReply) },
			}[event]()
			if failure := call.exchange(conn); failure != errNotSent {
				t.Errorf("%s: got %v; want %v", event, failure, errNotSent)
			}
		})
	}
}

func TestFailedReadNeverHasAnUnknownOutcome(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.Get, refuseWith(ErrInternal, 2))
		_, err := n.client.Get(t.Context(), "key")
		wantError(t, err, ErrInternal, NotDone)
	})
}

func TestMalformedReplyIsAnError(t *testing.T) {
	for name, handler := range map[string]func(fakeRequest){
		"wrong kind":      func(r fakeRequest) { r.reply(wire.Counted, 1, 1) },
		"truncated":       func(r fakeRequest) { r.reply(wire.TransactionDone) },
		"truncated error": func(r fakeRequest) { r.reply(wire.Error) },
		"unknown ID":      func(r fakeRequest) { r.ID += 100; answerPut(r) },
		"no frame":        func(r fakeRequest) { _, _ = r.conn.Write([]byte("HTTP/1.1 400 Bad Request\r\n\r\n")) },
		"too long":        func(r fakeRequest) { r.reply(wire.TransactionDone, make([]uint64, 1<<19)...) },
		"missing result": func(r fakeRequest) {
			r.send(wire.TransactionDone, func(e *wire.Encoder) { e.Uint64(12); e.Len(0) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
				n.handle(wire.Transaction, handler)
				_, err := n.client.Add(t.Context(), "key", 1)
				if wantError(t, err, ErrOutcomeUnknown, Unknown); errors.Is(err, ErrTimeout) {
					t.Errorf("the reply was ignored: %v", err)
				}
			})
		})
	}
}

// Regression: once an operator had lowered the value limit, the client failed on the larger values
// that the cluster already stored.
func TestValueAboveTheLimitOfTheNodeIsReadable(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		value := make([]byte, valueBytesMax)
		n.handle(wire.Get, func(r fakeRequest) {
			r.send(wire.Got, func(e *wire.Encoder) {
				e.Uint64(2)
				e.Bool(true)
				for _, field := range []uint64{2, 2, 1, 0} {
					e.Uint64(field)
				}
				e.Bytes(value)
			})
		})
		got, err := n.client.Get(t.Context(), "key")
		if err != nil || !bytes.Equal(got.Value, value) {
			t.Fatalf("read %d of %d bytes: %v", len(got.Value), len(value), err)
		}
	})
}

func TestNodeOlderThan016IsReportedWithTheRemedy(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.Hello, func(r fakeRequest) {
			if !bytes.HasPrefix(r.body, []byte{10, 0, 11, 0}) {
				t.Errorf("%q does not offer versions 10 to 11", r.body)
			}
			r.refuse(ErrUnsupportedVersion, 0)
		})
		_, err := n.client.Put(t.Context(), "key", nil)
		wantError(t, err, ErrUnsupportedVersion, NotDone)
		if want := "older than release 0.1.6, stop all nodes and upgrade them"; err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("got %v; want %q", err, want)
		}
	})
}

func TestInvalidRequestIsNotSent(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		ctx, deep := t.Context(), If()
		for range txnDepthMax {
			deep = If().Then(deep)
		}
		_, err := n.client.Txn(ctx, If().Else(OpPutNumbered("log/", nil)))
		wantError(t, err, ErrBadRequest, NotDone)
		_, err = n.client.Txn(ctx, OpPutNumbered("log/", nil), OpPutSequential("queue/", nil))
		wantError(t, err, ErrBadRequest, NotDone)
		_, err = n.client.Txn(ctx, OpPut("key", make([]byte, 2<<20)))
		wantError(t, err, ErrTooLarge, NotDone)
		_, err = n.client.Txn(ctx, deep)
		wantError(t, err, ErrTooLarge, NotDone)
		_, err = n.client.Txn(ctx, If().Then(nil))
		wantError(t, err, ErrBadRequest, NotDone)
		_, err = n.client.Lock(ctx, "lock", Semaphore(0))
		wantError(t, err, ErrBadRequest, NotDone)
		if synctest.Wait(); n.count(wire.Append)+n.count(wire.Transaction)+n.count(wire.SessionOpen) > 0 {
			t.Error("a request was sent")
		}
	})
}

func TestUnansweredCallEndsWithItsContextOrTheDefaultTimeout(t *testing.T) {
	withFakeNode(t, Config{Timeout: 10 * time.Second}, func(t *testing.T, n *fakeNode) {
		start := time.Now()
		_, err := n.client.Get(context.Background(), "key")
		if wantError(t, err, context.DeadlineExceeded, NotDone); time.Since(start).Round(time.Second) != 10*time.Second {
			t.Errorf("the default timeout took %v", time.Since(start))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err = n.client.Put(ctx, "key", nil)
		if wantError(t, err, ErrTimeout, Unknown); ctx.Err() == nil {
			t.Error("the default timeout has cut a longer deadline short")
		}
		_, err = n.client.Put(ctx, "key", nil)
		wantError(t, err, context.DeadlineExceeded, NotDone)

		time.AfterFunc(time.Second, func() { n.client.Close() })
		_, err = n.client.Put(t.Context(), "key", nil)
		wantError(t, err, ErrClosed, Unknown)
	})
}

func TestConcurrentCallsShareWrites(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		const calls = 500
		busy := make(chan struct{})
		n.handle(wire.Put, func(r fakeRequest) {
			<-busy
			answerPut(r)
		})
		var group sync.WaitGroup
		for range calls {
			group.Go(func() { must(n.client.Put(t.Context(), "key", nil)) })
		}
		synctest.Wait()
		close(busy)
		group.Wait()
		n.mu.Lock()
		defer n.mu.Unlock()
		if n.reads > 10 {
			t.Errorf("%d calls took %d writes", calls, n.reads)
		}
	})
}

func TestSecretStaysOnTheMachineWithoutTLS(t *testing.T) {
	withFakeNode(t, Config{Token: "secret"}, func(t *testing.T, n *fakeNode) {
		_, err := n.client.Get(t.Context(), "key")
		if wantError(t, err, ErrUnauthenticated, NotDone); n.count(wire.Hello) > 0 || !strings.Contains(err.Error(), "TLS") {
			t.Errorf("%d logins were sent, and the error is %v", n.count(wire.Hello), err)
		}
	})
}

func TestWatchReportsAnOutageAndThenContinues(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.WatchOpen, inTurn(func(r fakeRequest) { deletion("key", 1)(r); r.conn.Close() }, refuseWith(ErrUnavailable, 0)))
		watcher := must(n.client.Watch(t.Context(), Key("key")))
		must(watcher.Next(t.Context()))
		_, err := watcher.Next(t.Context())
		wantError(t, err, ErrTimeout, NotDone)
		n.handle(wire.WatchOpen, deletion("key", 2))
		if events := must(watcher.Next(t.Context())); events[0].Revision != 2 {
			t.Errorf("got %+v", events)
		}
	})
}

func emptyPage(revision uint64, more bool) func(fakeRequest) {
	return func(r fakeRequest) {
		r.send(wire.RangePage, func(e *wire.Encoder) { e.Uint64(revision); e.Bool(more); e.Len(0) })
	}
}

func TestMirrorWatchesFromTheRevisionOfItsScan(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.Scan, inTurn(emptyPage(7, false), emptyPage(30, true)))
		n.handle(wire.WatchOpen, func(r fakeRequest) {
			var e wire.Encoder
			e.Begin(nil, valueBytesMax)
			watchRequest{keys: Prefix("jobs/"), after: &Position{Revision: 7}}.encode(&e)
			if want, _ := e.End(r.Header); !bytes.HasSuffix(want, r.body) {
				t.Errorf("%q is no watch of the prefix after revision 7", r.body)
			}
			r.refuse(ErrCompacted, 0)
		})
		// The second mirror must reject its page as malformed.
		for _, want := range []error{ErrCompacted, errEmptyPage} {
			watcher := n.client.Mirror(Prefix("jobs/"))
			var last error
			for _, err := range watcher.Events(t.Context()) {
				last = err
			}
			wantError(t, last, want, NotDone)
			watcher.Close()
		}
	})
}

func TestDraftDoesNotRepeatANumberedPutWithAnUnknownOutcome(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.Append, hangUp)
		draft := n.client.NewDraft()
		draft.PutNumbered("log/", nil)
		for range 2 {
			_, err := draft.Commit(t.Context())
			wantError(t, err, ErrUnavailable, Unknown)
		}
		if count := n.count(wire.Append); count != 1 {
			t.Errorf("the commit was sent %d times", count)
		}
	})
}
