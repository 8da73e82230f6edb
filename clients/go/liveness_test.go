package holdfast

import (
	"context"
	"testing"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

// An unanswered ping closed the connection, so a short pause gave a write an unknown outcome.
func TestWriteWaitsOnASilentConnectionWhileOtherCallsMove(t *testing.T) {
	const pause = 10 * time.Second
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		session := must(n.client.NewSession(t.Context()))
		// The node stops reading from the connection of the first write.
		n.handle(wire.Put, inTurn(func(r fakeRequest) { time.Sleep(pause); answerPut(r) }, answerPut))
		start, first := time.Now(), make(chan error)
		go func() {
			_, err := n.client.Put(t.Context(), "key", nil)
			first <- err
		}()
		time.Sleep(time.Millisecond)
		must(session.Put(t.Context(), "key", nil))
		if must(n.client.Put(t.Context(), "key", nil)); time.Since(start) > 2*time.Second {
			t.Errorf("the other writes took %v", time.Since(start))
		}
		if err := <-first; err != nil {
			t.Error(err)
		}
	})
}

func TestSilentConnectionClosesWhenItsLastWriteEnds(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.Put, answerPut)
		must(n.client.Put(t.Context(), "key", nil))
		silent := n.client.data.connection()
		n.handle(wire.Put, nil)
		n.handle(wire.Ping, nil)
		_, err := n.client.Put(t.Context(), "key", nil)
		wantError(t, err, context.DeadlineExceeded, Unknown)
		silent.mu.Lock()
		defer silent.mu.Unlock()
		if !silent.closed {
			t.Error("the connection is still open")
		}
	})
}
