package holdfast

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
)

// A producerSet has the producers that [Client.Close] must account for: those with incomplete
// batches, and those with a failure that no call has returned. It does not keep an idle producer
// from the garbage collector.
type producerSet struct {
	mu      sync.Mutex
	members map[*Producer]struct{}
	closed  bool
}

// add returns false if the set is closed, so that the producer must accept no further message.
func (s *producerSet) add(p *Producer) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.members == nil {
		s.members = make(map[*Producer]struct{})
	}
	if !s.closed {
		s.members[p] = struct{}{}
	}
	return !s.closed
}

func (s *producerSet) remove(p *Producer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.members, p)
}

// close waits until each producer has stored its messages or failed. Its error has the code of one
// of the failures, and counts the messages of all.
func (s *producerSet) close() error {
	s.mu.Lock()
	s.closed = true
	producers := slices.Collect(maps.Keys(s.members))
	s.mu.Unlock()
	for _, p := range producers {
		p.stopAccepting()
	}
	var cause *Error
	var log string
	var unsent int
	for _, p := range producers {
		if failure, ok := errors.AsType[*Error](p.Flush(context.Background())); ok {
			if unsent += p.unsentCount(); cause == nil || failure.Certainty == Unknown {
				cause, log = failure, p.log.name
			}
		}
	}
	if cause == nil {
		return nil
	}
	cause.Message = fmt.Sprintf("the client closed with %d unsent messages; a producer of log %q failed: %s", unsent, log, cause.Message)
	return cause
}
