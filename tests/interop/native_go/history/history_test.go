// Package history checks what the native Go client reports while leaders are killed and the network
// is partitioned. A write that fails as "not done" is left out of the history, so the check also
// covers the certainty of errors.
package history

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"holdfast.invalid/holdfast"
)

const (
	clients, registers, contenders = 8, 16, 4
	callTimeout                    = time.Second
	lockTTL                        = time.Second
	// faultTime outlasts an election, a call's timeout and a lock's TTL.
	faultTime = 2500 * time.Millisecond
)

var seed = flag.Uint64("seed", 1, "selects the calls and the order of the faults, but not their timing")

// A recorder collects the history.
type recorder struct {
	start time.Time
	// values makes every written value unique.
	values atomic.Int64
	holder atomic.Pointer[site]

	mu                          sync.Mutex
	operations                  []porcupine.Operation
	tenures                     []tenure
	unknown, notDone, lostLocks int
}

func (r *recorder) now() int64 { return int64(time.Since(r.start)) }

func TestHistories(t *testing.T) {
	c, r := startCluster(t), &recorder{start: time.Now()}
	c.leader()
	ctx, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	for id := range clients {
		client, _ := c.connect(callTimeout)
		load.Go(func() { r.callKeys(ctx, client, id) })
	}
	for range contenders {
		client, at := c.connect(callTimeout)
		load.Go(func() { r.contend(ctx, t, client, at) })
	}
	leaderChanges := injectFaults(c, r)
	stop()
	load.Wait()

	if result := porcupine.CheckOperationsTimeout(model, r.operations, 5*time.Minute); result != porcupine.Ok {
		t.Errorf("linearizability: %s", result)
	}
	if err := checkExclusion(r.tenures); err != nil {
		t.Error(err)
	}
	summary := fmt.Sprintf("%d calls (%d unknown, %d more not done), %d grants (%d lost), %d leader changes",
		len(r.operations), r.unknown, r.notDone, len(r.tenures), r.lostLocks, leaderChanges)
	if len(r.operations) < 1000 || len(r.tenures) < 10 || r.lostLocks == 0 || leaderChanges == 0 {
		t.Errorf("the run has tested too little: %s", summary)
	}
	fmt.Printf("result: seed %d: %s\n", *seed, summary)
}

// injectFaults injects each fault once, and returns how many of them changed the leader.
func injectFaults(c *cluster, r *recorder) (leaderChanges int) {
	cut := func(switches ...*atomic.Bool) {
		for _, s := range switches {
			s.Store(true)
			defer s.Store(false)
		}
		time.Sleep(faultTime)
	}
	kill := func(leader *node) {
		c.kill(leader)
		time.Sleep(faultTime)
		c.start(leader)
	}
	faults := []func(leader *node){
		kill,
		kill,
		func(leader *node) { cut(&leader.cutFromNodes) },
		func(leader *node) { cut(&leader.cutFromClients) },
		func(leader *node) { cut(&leader.cutFromNodes, &leader.cutFromClients) },
		func(*node) {
			// The holder of the lock learns of its loss only from its own clock.
			holder := r.holder.Swap(nil)
			for deadline := time.Now().Add(time.Minute); holder == nil && time.Now().Before(deadline); holder = r.holder.Swap(nil) {
				time.Sleep(time.Millisecond)
			}
			if holder == nil {
				c.t.Fatal("no client gets the lock")
			}
			cut(&holder.cutFromNodes)
		},
	}
	for _, i := range rand.New(rand.NewPCG(*seed, 0)).Perm(len(faults)) {
		time.Sleep(time.Second)
		leader := c.leader()
		if faults[i](leader); c.leader() != leader {
			leaderChanges++
		}
	}
	time.Sleep(time.Second)
	return leaderChanges
}

// callKeys makes random calls. Every second client makes them in a session, which resends writes.
func (r *recorder) callKeys(ctx context.Context, client *holdfast.Client, id int) {
	random, kv := rand.New(rand.NewPCG(*seed, uint64(id+1))), client.KV
	var session *holdfast.Session
	lastSeen := make(map[string]int64)
	for ; ctx.Err() == nil; time.Sleep(time.Duration(random.IntN(4000)) * time.Microsecond) {
		if id%2 == 1 && (session == nil || session.State() == holdfast.SessionLost) {
			var err error
			if session, err = client.NewSession(ctx); err != nil {
				continue
			}
			kv = session.KV
		}
		in := input{verb: verb(random.IntN(4)), key: fmt.Sprint("register/", random.IntN(registers)), value: 1}
		if in.verb != add {
			// The gaps leave room for additions.
			in.value, in.expected = r.values.Add(1_000_000), lastSeen[in.key]
		}
		called := r.now()
		out, err := perform(ctx, kv, in)
		r.record(porcupine.Operation{ClientId: id, Input: in, Call: called, Output: out, Return: r.now()}, err)
		if in.verb == get && err == nil {
			lastSeen[in.key] = out.value
		}
	}
}

func perform(ctx context.Context, kv holdfast.KV, in input) (out output, err error) {
	text := func(n int64) []byte { return strconv.AppendInt(nil, n, 10) }
	switch in.verb {
	case get:
		var got holdfast.GetResult
		if got, err = kv.Get(ctx, in.key); got.Found {
			out.value, _ = strconv.ParseInt(string(got.Value), 10, 64)
		}
	case put:
		_, err = kv.Put(ctx, in.key, text(in.value))
	case add:
		out.value, err = kv.Add(ctx, in.key, in.value)
	case compareAndSet:
		expect := holdfast.ExpectAbsent()
		if in.expected != 0 {
			expect = holdfast.ExpectValue(text(in.expected))
		}
		var result holdfast.CompareResult
		result, err = kv.CompareAndSet(ctx, in.key, expect, text(in.value))
		out.swapped = result.Swapped
	}
	return out, err
}

func (r *recorder) record(op porcupine.Operation, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if holdfast.CertaintyOf(err) == holdfast.NotDone {
		r.notDone++
		return
	}
	if err != nil {
		r.unknown++
		op.Output, op.Return = output{unknown: true}, never
	}
	r.operations = append(r.operations, op)
}

// contend takes turns with one lock. A holder that is cut off keeps it until its context ends.
func (r *recorder) contend(ctx context.Context, t *testing.T, client *holdfast.Client, at *site) {
	for ctx.Err() == nil {
		lock, err := client.Lock(ctx, "lock", holdfast.SessionTTL(lockTTL))
		if err != nil {
			continue
		}
		held := tenure{token: lock.Token(), first: r.now(), last: -1}
		r.holder.Store(at)
		// A holder stays while the partition that has chosen it begins and lasts.
		isNeeded := func(now int64) bool {
			return now < held.first+int64(50*time.Millisecond) || at.cutFromNodes.Load()
		}
		for now := held.first; lock.Context().Err() == nil && isNeeded(now); now = r.now() {
			held.last = now
			time.Sleep(time.Millisecond)
		}
		r.holder.CompareAndSwap(at, nil)
		err = lock.Release(ctx)
		if errors.Is(err, holdfast.ErrNotHolder) {
			t.Errorf("a live session has lost the lock with token %d", held.token)
		}
		r.mu.Lock()
		if held.last >= 0 {
			r.tenures = append(r.tenures, held)
		}
		if errors.Is(err, holdfast.ErrSessionLost) {
			r.lostLocks++
		}
		r.mu.Unlock()
	}
}
