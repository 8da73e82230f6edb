package holdfast

import (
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

func refuseWith(code Code, certainty uint8) func(fakeRequest) {
	return func(r fakeRequest) { r.refuse(code, certainty) }
}

func TestWriteIsRepeatedOnlyIfThatIsSafe(t *testing.T) {
	hangUp := func(r fakeRequest) { r.conn.Close() }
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
		"expired login":     {false, farewell(ErrUnavailable, 2), answerPut, ErrUnavailable, Unknown, 1},
		"lost leadership":   {false, refuseWith(ErrLeadershipLost, 2), answerPut, ErrLeadershipLost, Unknown, 1},
		"lost connection":   {false, hangUp, answerPut, ErrOutcomeUnknown, Unknown, 1},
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

func TestInvalidRequestIsNotSent(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.version = versionAppend - 1
		ctx, deep := t.Context(), If()
		for range txnDepthMax {
			deep = If().Then(deep)
		}
		_, err := n.client.Append(ctx, "log/", nil)
		wantError(t, err, ErrUnsupportedVersion, NotDone)
		_, err = n.client.Txn(ctx, If().Else(OpAppend("log/", nil)))
		wantError(t, err, ErrBadRequest, NotDone)
		_, err = n.client.Txn(ctx, OpAppend("log/", nil), OpPutSequential("queue/", nil))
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
		deletion := func(revision uint64) func(fakeRequest) {
			return func(r fakeRequest) {
				r.send(wire.Events, func(e *wire.Encoder) {
					e.Uint64(revision)
					e.Uint64(0)
					e.Bool(false)
					e.Len(1)
					e.Uint64(revision)
					e.Uint64(0)
					e.String("")
					e.String("key")
					e.Uint16(0)
				})
			}
		}
		n.handle(wire.WatchOpen, inTurn(func(r fakeRequest) { deletion(1)(r); r.conn.Close() }, refuseWith(ErrUnavailable, 0)))
		watcher := must(n.client.Watch(t.Context(), Key("key")))
		must(watcher.Next(t.Context()))
		_, err := watcher.Next(t.Context())
		wantError(t, err, ErrTimeout, NotDone)
		n.handle(wire.WatchOpen, deletion(2))
		if events := must(watcher.Next(t.Context())); events[0].Revision != 2 {
			t.Errorf("got %+v", events)
		}
	})
}
