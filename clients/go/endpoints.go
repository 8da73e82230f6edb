package holdfast

import (
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
)

// learnedMax limits the addresses that nodes can make the client remember.
const learnedMax = 64

// endpoints is what all lanes of a client know about the addresses of the nodes.
type endpoints struct {
	configured []string

	mu sync.Mutex
	// learned has the last advertised address of each node.
	learned map[uint64]string
	// leader is the address at which a lane has last reached the leader.
	leader string
}

func (e *endpoints) isOnly(addr string) bool {
	return len(e.configured) == 1 && e.configured[0] == addr
}

func (e *endpoints) learn(members ...member) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, m := range members {
		if e.learned == nil || len(e.learned) >= learnedMax {
			e.learned = make(map[uint64]string)
		}
		if m.addr != "" {
			e.learned[m.node] = m.addr
		}
	}
}

func (e *endpoints) setLeader(addr string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.leader = addr
}

// forLeader returns the addresses at which to look for the leader, the most promising first. An
// address can occur more than once.
func (e *endpoints) forLeader() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	addrs := slices.Concat(shuffled(e.configured), slices.Collect(maps.Values(e.learned)))
	if e.leader != "" {
		addrs = slices.Insert(addrs, 0, e.leader)
	}
	return addrs
}

// shuffled spreads the clients that start together over the nodes.
func shuffled(addrs []string) []string {
	addrs = slices.Clone(addrs)
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs
}
