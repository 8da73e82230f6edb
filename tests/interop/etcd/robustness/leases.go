package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	leaseHolders = 4
	leaseTimeout = 500 * time.Millisecond
	leasePoll    = 50 * time.Millisecond
)

// leaseChecker verifies that a lease exists for its TTL, counted from when the client sent the last
// acknowledged grant or renewal. Its leases have no keys, so they do not change the revision.
type leaseChecker struct {
	mutex     sync.Mutex
	checks    int
	violation error
}

func (l *leaseChecker) holdLeases(ctx context.Context, c *clientv3.Client, finish <-chan struct{}) {
	var id clientv3.LeaseID
	var validUntil time.Time
	for {
		select {
		case <-finish:
			return
		case <-time.After(leasePoll):
		}
		attempt, cancel := context.WithTimeout(ctx, leaseTimeout)
		sent := time.Now()
		extend := func(ttl int64) { validUntil = sent.Add(time.Duration(ttl) * time.Second) }
		isGone := false
		switch {
		case id == clientv3.NoLease:
			if granted, err := c.Grant(attempt, 2+rand.Int64N(3)); err == nil {
				id = granted.ID
				extend(granted.TTL)
			}
		case rand.IntN(30) == 0:
			renewed, err := c.KeepAliveOnce(attempt, id)
			if err == nil {
				extend(renewed.TTL)
			}
			isGone = errors.Is(err, rpctypes.ErrLeaseNotFound)
		default:
			if lease, err := c.TimeToLive(attempt, id); err == nil {
				isGone = lease.GrantedTTL == 0
				l.record(nil)
			}
		}
		cancel()
		if isGone {
			if early := time.Until(validUntil); early > 0 {
				l.record(fmt.Errorf("lease %x expired at least %v early", id, early))
			}
			id = clientv3.NoLease
		}
	}
}

func (l *leaseChecker) record(violation error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.checks++
	l.violation = errors.Join(l.violation, violation)
}
