package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"holdfast.invalid/holdfast"
)

const (
	overloadTimeout = time.Second
	// overloadWarmup lets the queue reach its steady length.
	overloadWarmup = 3 * overloadTimeout
	lockTTL        = 2 * time.Second
)

// measureOverload starts calls of one client at a fixed rate, each in its own goroutine. It adds
// their successes as a share of the capacity, and whether the client lost a lock, to report.
func measureOverload(config holdfast.Config, perform operation, report map[string]float64) error {
	capacity, err := measureCapacity(config, perform)
	if err != nil {
		return err
	}
	config.Timeout = overloadTimeout
	client, err := holdfast.New(config)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), overloadWarmup+*duration+time.Minute)
	defer cancel()
	lock, err := client.Lock(ctx, fmt.Sprint("load/", os.Getpid()), holdfast.SessionTTL(lockTTL))
	if err != nil {
		return err
	}

	start := time.Now()
	from := start.Add(overloadWarmup)
	until := from.Add(*duration)
	var started, runningMax int64
	var successes, running atomic.Int64
	var calls sync.WaitGroup
	call := func() {
		defer running.Add(-1)
		if err, now := perform(client), time.Now(); err == nil && now.After(from) && now.Before(until) {
			successes.Add(1)
		}
	}
	for now := start; now.Before(until); now = time.Now() {
		for due := int64(now.Sub(start).Seconds() * *overload * capacity); started < due; started++ {
			runningMax = max(runningMax, running.Add(1))
			calls.Go(call)
		}
		time.Sleep(time.Millisecond)
	}
	calls.Wait()

	report["success_share"] = float64(successes.Load()) / duration.Seconds() / capacity
	report["capacity_per_s"] = capacity
	report["goroutines"] = float64(runningMax)
	report["locks_lost"] = 0
	if err = lock.Release(ctx); errors.Is(err, holdfast.ErrSessionLost) || errors.Is(err, holdfast.ErrNotHolder) {
		report["locks_lost"], err = 1, nil
	}
	return err
}

// measureCapacity returns the rate of a closed loop in which each call has a new goroutine, as in
// the overload. Starting goroutines takes CPU time that nodes on the same cores would otherwise get.
func measureCapacity(config holdfast.Config, perform operation) (float64, error) {
	client, err := holdfast.New(config)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	from := time.Now().Add(*warmup)
	until := from.Add(*duration)
	var successes atomic.Int64
	var calls sync.WaitGroup
	var call func()
	call = func() {
		if err, now := perform(client), time.Now(); now.Before(until) {
			if err == nil && now.After(from) {
				successes.Add(1)
			}
			calls.Go(call)
		}
	}
	for range *inflight {
		calls.Go(call)
	}
	if calls.Wait(); successes.Load() == 0 {
		return 0, errors.New("no call succeeded during the measurement of the capacity")
	}
	return float64(successes.Load()) / duration.Seconds(), nil
}

// A link limits the rate at which its connections together receive.
type link struct {
	bytesPerSecond float64

	mu     sync.Mutex
	freeAt time.Time
}

func (l *link) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return limitedConn{conn, l}, nil
}

// reserve returns when n more bytes will have crossed the link.
func (l *link) reserve(n int) time.Time {
	// The link may catch up on this much idle time, because a sleep takes longer than asked.
	const slack = 5 * time.Millisecond
	l.mu.Lock()
	defer l.mu.Unlock()
	if earliest := time.Now().Add(-slack); l.freeAt.Before(earliest) {
		l.freeAt = earliest
	}
	l.freeAt = l.freeAt.Add(time.Duration(float64(n) / l.bytesPerSecond * float64(time.Second)))
	return l.freeAt
}

type limitedConn struct {
	net.Conn
	link *link
}

func (c limitedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	time.Sleep(time.Until(c.link.reserve(n)))
	return n, err
}
