package holdfast

import (
	"context"
	"net"
	"testing"
	"time"
)

// If the context ended just after the first handshake, no attempt reported, and dial never returned.
func TestDialEndsWithItsContextAlthoughNoAttemptReports(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.client.config.Dial = func(context.Context, string, string) (net.Conn, error) {
			time.Sleep(10 * time.Second)
			return nil, net.ErrClosed
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		if _, err := n.client.dial(ctx, "node.invalid:7400"); err == nil || time.Since(start) > time.Second {
			t.Errorf("dial returned %v after %v", err, time.Since(start))
		}
	})
}
