package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"holdfast/interop/etcd/cluster"
)

const faultsPerRun = 2

// fault disturbs members for a while.
type fault struct {
	name       string
	affectsAll bool
	begin, end func(*cluster.Member) error
}

var faults = []fault{
	{name: "kill", begin: kill, end: (*cluster.Member).Start},
	{name: "pause", begin: (*cluster.Member).Pause, end: (*cluster.Member).Resume},
	{name: "partition", begin: isolate(true), end: isolate(false)},
	{name: "kill-all", affectsAll: true, begin: kill, end: (*cluster.Member).Start},
}

func kill(member *cluster.Member) error {
	member.Kill()
	return nil
}

func isolate(isolated bool) func(*cluster.Member) error {
	return func(member *cluster.Member) error {
		member.Isolate(isolated)
		return nil
	}
}

// injectFaults alternates between calm and the fault. Two of three faults hit the leader.
func injectFaults(ctx context.Context, random *rand.Rand, members *cluster.Cluster, observer *clientv3.Client, f fault) error {
	sleep := func(least, most time.Duration) {
		time.Sleep(least + time.Duration(random.Int64N(int64(most-least))))
	}
	for range faultsPerRun {
		leader, err := findLeader(ctx, members, observer)
		if err != nil {
			return err
		}
		sleep(time.Second, 1500*time.Millisecond)
		victim := (leader + max(0, random.IntN(6)-3)) % len(members.Members)
		victims := members.Members[victim : victim+1]
		if f.affectsAll {
			victims = members.Members
		}
		for _, member := range victims {
			err = errors.Join(err, f.begin(member))
		}
		sleep(100*time.Millisecond, 2500*time.Millisecond)
		for _, member := range victims {
			err = errors.Join(err, f.end(member))
		}
		if err != nil {
			return err
		}
	}
	_, err := findLeader(ctx, members, observer)
	time.Sleep(time.Second)
	return err
}

func findLeader(ctx context.Context, members *cluster.Cluster, observer *clientv3.Client) (index int, err error) {
	for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		for i, endpoint := range members.Endpoints() {
			attempt, cancel := context.WithTimeout(ctx, time.Second)
			status, err := observer.Status(attempt, endpoint)
			cancel()
			if err == nil && status.Leader == status.Header.MemberId {
				return i, nil
			}
		}
	}
	return 0, errors.New("the cluster has no leader")
}
