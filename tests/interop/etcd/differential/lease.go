package main

import pb "go.etcd.io/etcd/api/v3/etcdserverpb"

const ttlMax = 9_000_000_000

// leaseStep sends a Lease request. No lease expires during an episode, because the moment of an
// expiry is not deterministic.
func (e *episode) leaseStep(user string) {
	id := e.pick(leaseIDs...)
	switch n := e.IntN(100); {
	case n < 35:
		ttl := e.pick[int64](3600, 3600, 86400, 1<<32, ttlMax, ttlMax+1)
		e.change(call{"LeaseGrant", &pb.LeaseGrantRequest{ID: id, TTL: ttl}, user})
	case n < 38:
		e.grantShortLease(user)
	case n < 50:
		e.change(call{"LeaseRevoke", &pb.LeaseRevokeRequest{ID: e.sometimes(98, id)}, user})
	case n < 65:
		e.read(call{"LeaseKeepAlive", &pb.LeaseKeepAliveRequest{ID: e.sometimes(98, id)}, user})
	case n < 92:
		e.read(call{"LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: e.sometimes(98, id), Keys: e.chance(70)}, user})
	default:
		e.read(call{"LeaseLeases", &pb.LeaseLeasesRequest{}, user})
	}
}

// grantShortLease tests the minimum TTL and IDs that the server chooses, and revokes the lease.
func (e *episode) grantShortLease(user string) {
	c := call{"LeaseGrant", &pb.LeaseGrantRequest{TTL: e.Int64N(6) - 1}, user}
	want, got := e.exchange(c)
	for server, granted := range map[*server]reply{e.reference: want, e.candidate: got} {
		if lease, ok := granted.response.(*pb.LeaseGrantResponse); ok {
			// The reply is not compared, because the lease may have expired on a busy machine.
			server.send(call{"LeaseRevoke", &pb.LeaseRevokeRequest{ID: lease.ID}, e.administrator()})
			lease.ID = min(lease.ID, 1)
		}
	}
	e.check(c, want, got)
}
