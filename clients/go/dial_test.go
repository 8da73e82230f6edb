package holdfast

import (
	"context"
	"net"
	"testing"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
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

// Every attempt took the first address of a name that accepted a connection.
func TestNameWorksAlthoughItsFirstAddressesHangOrRefuse(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		names := &n.client.names
		n.client.config.Dial = names.connect
		names.lookUp = func(context.Context, string) ([]string, error) { return []string{"hung", "down", "up"}, nil }
		names.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			switch addr {
			case "hung:7400":
				unread, _ := net.Pipe()
				return unread, nil
			case "down:7400":
				return nil, net.ErrClosed
			}
			return n.dial(ctx, network, addr)
		}
		n.handle(wire.Put, answerPut)
		start := time.Now()
		if must(n.client.Put(t.Context(), "key", nil)); time.Since(start) > hedgeAfter {
			t.Errorf("the write took %v", time.Since(start))
		}
	})
}

type loopbackConn struct{ net.Conn }

func (loopbackConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv6loopback, Port: 1080} }

// A local proxy made a remote node look local, so the secret left the machine without TLS.
func TestSecretDoesNotPassALocalProxyWithoutTLS(t *testing.T) {
	for addr, logins := range map[string]int{"node.invalid:7400": 0, "localhost:7400": 1, "127.0.0.2:7400": 1, "[::1]:7400": 1} {
		withFakeNode(t, Config{Token: "secret"}, func(t *testing.T, n *fakeNode) {
			n.client.config.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := n.dial(ctx, network, addr)
				return loopbackConn{conn}, err
			}
			if link, err := n.client.dial(t.Context(), addr); err == nil {
				link.socket.Close()
			}
			if n.count(wire.Hello) != logins {
				t.Errorf("%d logins were sent to %s", n.count(wire.Hello), addr)
			}
		})
	}
}

// Calls failed for good if the issuer's new key reached the nodes after the new token.
func TestRefusedJWTIsRetriedForAMinuteAfterALogin(t *testing.T) {
	for token, retried := range map[string]Code{"eyJh.eyJz.c2ln": ErrUnavailable, "secret": ErrUnauthenticated} {
		withFakeNode(t, Config{Token: token}, func(t *testing.T, n *fakeNode) {
			n.client.config.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := n.dial(ctx, network, addr)
				return loopbackConn{conn}, err
			}
			refuse := func(sent, want Code) {
				t.Helper()
				n.handle(wire.Hello, refuseWith(sent, 0))
				if _, err := n.client.dial(t.Context(), "localhost:7400"); err == nil || err.Code != want {
					t.Errorf("%s: got %v, want %v", token, err, want)
				}
			}
			refuse(ErrUnauthenticated, ErrUnauthenticated)
			for range 2 {
				n.handle(wire.Hello, n.welcome)
				link, err := n.client.dial(t.Context(), "localhost:7400")
				if err != nil {
					t.Fatal(err)
				}
				link.socket.Close()
				time.Sleep(10 * time.Minute)
				refuse(ErrUnavailable, ErrUnavailable)
				time.Sleep(59 * time.Second)
				refuse(ErrUnauthenticated, retried)
				time.Sleep(2 * time.Second)
				refuse(ErrUnauthenticated, ErrUnauthenticated)
			}
		})
	}
}
