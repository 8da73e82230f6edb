package holdfast

// This file chooses among the addresses of a host name, each of which may be another node. A hung
// node still accepts connections, so only a completed handshake shows that an address works.

import (
	"cmp"
	"context"
	"net"
	"slices"
	"sync"
)

// names is what a client has learned about the addresses behind its host names.
type names struct {
	lookUp func(ctx context.Context, host string) ([]string, error)
	dial   func(ctx context.Context, network, address string) (net.Conn, error)

	mu sync.Mutex
	// unanswered has the addresses whose last attempt has not completed a handshake, oldest first.
	unanswered []string
}

// connect connects to the first address of addr that accepts, beginning with the most promising.
func (n *names) connect(ctx context.Context, network, addr string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	hosts, err := n.lookUp(ctx, host)
	if err != nil {
		return nil, err
	}
	var addrs []string
	for _, host := range hosts {
		addrs = append(addrs, net.JoinHostPort(host, port))
	}
	for len(addrs) > 0 {
		next := n.choose(addrs)
		socket, failure := n.dial(ctx, network, addrs[next])
		if failure == nil {
			return socket, nil
		}
		addrs, err = slices.Delete(addrs, next, next+1), cmp.Or(err, failure)
	}
	return nil, cmp.Or[error](err, &net.DNSError{Err: "no address", Name: host})
}

// choose returns the index of the first address without an unanswered attempt, or else of the one
// with the oldest. It records the new attempt.
func (n *names) choose(addrs []string) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	addr := slices.MinFunc(addrs, func(a, b string) int {
		return cmp.Compare(slices.Index(n.unanswered, a), slices.Index(n.unanswered, b))
	})
	n.forget(addr)
	n.unanswered = append(n.unanswered[max(len(n.unanswered)-learnedMax, 0):], addr)
	return slices.Index(addrs, addr)
}

// answered records that a handshake has completed on socket.
func (n *names) answered(socket net.Conn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if tcp, ok := socket.RemoteAddr().(*net.TCPAddr); ok {
		n.forget(tcp.String())
	}
}

// forget requires the mutex.
func (n *names) forget(addr string) {
	n.unanswered = slices.DeleteFunc(n.unanswered, func(other string) bool { return other == addr })
}
