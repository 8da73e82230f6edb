package holdfast

import (
	"context"
	"testing"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

// A node keeps an abandoned long poll for 30 s, so each short call must not leave another one.
func TestShortCallsShareOneLongPoll(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.LogRead, func(r fakeRequest) {
			if waits := r.body[len(r.body)-1] == 1; !waits {
				page, _ := firstFrame(golden(t, "log_page_empty"))
				r.send(wire.LogPage, func(e *wire.Encoder) {
					for _, b := range page.Body {
						e.Uint8(b)
					}
				})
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
