package holdfast

// This file decides whether the client retries a JWT that a node has refused.

import (
	"strings"
	"sync"
	"time"
)

// loginGraceTime is how long a refused JWT is retried.
const loginGraceTime = time.Minute

// loginGrace lets a client that has logged in with a JWT treat a refusal as an outage, for a minute.
// The issuer's token and the nodes' keys change independently, so a node may refuse a client between
// the two steps of a rotation. A first login fails at once.
type loginGrace struct {
	mu sync.Mutex
	// hadJWT says whether the last accepted login was a JWT.
	hadJWT bool
	// refusedAt is when a node first refused a handshake after that login.
	refusedAt time.Time
}

// accept records that a node has accepted l.
func (g *loginGrace) accept(l login) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.hadJWT = l.user == "" && strings.HasPrefix(l.secret, "eyJ") && strings.Count(l.secret, ".") == 2
	g.refusedAt = time.Time{}
}

// review makes the refusal of a handshake retryable if the grace period covers it.
func (g *loginGrace) review(refusal *Error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	// A node of release 0.1.6 reports a token that has just expired as unavailable.
	if !g.hadJWT || refusal.Code != ErrUnauthenticated && refusal.Code != ErrUnavailable {
		return
	}
	if g.refusedAt.IsZero() {
		g.refusedAt = time.Now()
	}
	if time.Since(g.refusedAt) < loginGraceTime {
		refusal.Code = ErrUnavailable
	}
}
