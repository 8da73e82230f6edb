package holdfast

import (
	"slices"
	"sync"
)

// A pool spreads watches or lock waits over as many lanes as they need. A node limits their number
// per connection, and they can last indefinitely, so no other one may have to wait for them.
type pool struct {
	// first is always open. The others exist only while they are in use.
	first *lane

	mu     sync.Mutex
	others []*lane
	loads  map[*lane]int64
}

// take reserves a place in a lane, until put.
func (p *pool) take() *lane {
	capacity := max(p.first.client.inflightMax.Load()/2, 1)
	p.mu.Lock()
	defer p.mu.Unlock()
	hasRoom := func(l *lane) bool { return p.loads[l] < capacity }
	chosen := p.first
	if !hasRoom(chosen) {
		if i := slices.IndexFunc(p.others, hasRoom); i >= 0 {
			chosen = p.others[i]
		} else {
			chosen = p.first.client.newLane(p.first.laneKind)
			p.others = append(p.others, chosen)
		}
	}
	p.loads[chosen]++
	return chosen
}

func (p *pool) put(l *lane) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.loads[l]--; p.loads[l] == 0 && l != p.first {
		delete(p.loads, l)
		p.others = slices.DeleteFunc(p.others, func(other *lane) bool { return other == l })
		l.close()
	}
}

func newPool(first *lane) *pool { return &pool{first: first, loads: make(map[*lane]int64)} }
