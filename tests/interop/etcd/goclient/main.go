// The Go client test uses a cluster through etcd's client library, with all three endpoints.
//
// It compiles against the version in go.mod and against the one in 3.5.0.mod. That release sends its
// list of endpoints as the HTTP/2 authority, in a form that is not a valid URI authority.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/api/v3/version"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"holdfast/interop/etcd/cluster"
)

const testTimeout = time.Minute

var program = flag.String("program", "", "path of the server to test, which takes etcd's flags")

type fixture struct {
	*clientv3.Client
	cluster *cluster.Cluster
}

// tests run in this order on one cluster.
var tests = []struct {
	name string
	run  func(fixture, context.Context) error
}{
	{"reads-see-writes-and-transactions", fixture.keys},
	{"every-endpoint-serves-calls", fixture.balancing},
	{"lock-is-exclusive-and-ends-with-its-lease", fixture.lock},
	{"login-is-enforced", fixture.login},
	{"watch-continues-after-each-member-is-killed", fixture.failover},
}

func main() {
	flag.Parse()
	started, err := cluster.Start(cluster.Options{Program: *program, Size: 3, Flags: []string{"--bcrypt-cost=4"}})
	if err != nil {
		log.Fatal(err)
	}
	err = runTests(started)
	if err != nil {
		fmt.Println(err, started.Logs())
	}
	started.Close()
	if err != nil {
		os.Exit(1)
	}
}

func runTests(started *cluster.Cluster) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: started.Endpoints()})
	if err != nil {
		return err
	}
	defer client.Close()
	for _, test := range tests {
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		err := test.run(fixture{client, started}, ctx)
		cancel()
		if err != nil {
			fmt.Printf("--- FAIL: %s/%s\n", version.Version, test.name)
			return err
		}
		fmt.Printf("--- PASS: %s/%s\n", version.Version, test.name)
	}
	return nil
}

func (f fixture) keys(ctx context.Context) error {
	put, err := f.Put(ctx, "key", "1")
	if err != nil {
		return err
	}
	isUnchanged := clientv3.Compare(clientv3.ModRevision("key"), "=", put.Header.Revision)
	for _, value := range []string{"2", "stale"} {
		if _, err := f.Txn(ctx).If(isUnchanged).Then(clientv3.OpPut("key", value)).Commit(); err != nil {
			return err
		}
	}
	got, err := f.Get(ctx, "key")
	if err == nil && (len(got.Kvs) != 1 || string(got.Kvs[0].Value) != "2") {
		return fmt.Errorf("expected the value 2, but got %v", got.Kvs)
	}
	return err
}

func (f fixture) balancing(ctx context.Context) error {
	for members := map[uint64]bool{}; len(members) < len(f.cluster.Members); {
		got, err := f.Get(ctx, "key")
		if err != nil {
			return err
		}
		members[got.Header.MemberId] = true
	}
	return nil
}

func (f fixture) lock(ctx context.Context) error {
	holder, holderErr := concurrency.NewSession(f.Client, concurrency.WithContext(ctx))
	waiter, waiterErr := concurrency.NewSession(f.Client, concurrency.WithContext(ctx))
	if err := errors.Join(holderErr, waiterErr); err != nil {
		return err
	}
	if err := concurrency.NewMutex(holder, "lock").Lock(ctx); err != nil {
		return err
	}
	second := concurrency.NewMutex(waiter, "lock")
	if err := second.TryLock(ctx); !errors.Is(err, concurrency.ErrLocked) {
		return fmt.Errorf("expected a held lock, but got %v", err)
	}
	_, err := f.KeepAliveOnce(ctx, holder.Lease())
	return errors.Join(err, holder.Close(), second.Lock(ctx), waiter.Close())
}

func (f fixture) login(ctx context.Context) error {
	err := errors.Join(failure(f.UserAdd(ctx, "root", "secret")), failure(f.UserGrantRole(ctx, "root", "root")), failure(f.AuthEnable(ctx)))
	if err != nil {
		return err
	}
	if _, err := f.Put(ctx, "key", "anonymous"); !errors.Is(err, rpctypes.ErrUserEmpty) {
		return fmt.Errorf("expected a put without a user to fail, but got %v", err)
	}
	// A member may not have enabled authentication yet. The client would then continue without a token.
	for _, endpoint := range f.cluster.Endpoints() {
		if err := awaitAuth(ctx, endpoint); err != nil {
			return err
		}
	}
	root, err := clientv3.New(clientv3.Config{Endpoints: f.cluster.Endpoints(), Username: "root", Password: "secret", Context: ctx})
	if err != nil {
		return err
	}
	defer root.Close()
	return errors.Join(failure(root.Put(ctx, "key", "root")), failure(root.AuthDisable(ctx)))
}

// awaitAuth waits until a member refuses anonymous reads.
func awaitAuth(ctx context.Context, endpoint string) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}})
	if err != nil {
		return err
	}
	defer client.Close()
	for err == nil {
		_, err = client.Get(ctx, "key")
	}
	if errors.Is(err, rpctypes.ErrUserEmpty) {
		return nil
	}
	return err
}

// failover kills every member once, so that one kill hits the leader and one the member that serves the watch.
func (f fixture) failover(ctx context.Context) error {
	revision, err := f.putUntilAcknowledged(ctx)
	if err != nil {
		return err
	}
	responses := f.Watch(ctx, "watched", clientv3.WithRev(revision+1))
	for _, member := range f.cluster.Members {
		member.Kill()
		written, err := f.putUntilAcknowledged(ctx)
		if err != nil {
			return err
		}
		for revision < written {
			response, isOpen := <-responses
			if !isOpen || response.Err() != nil {
				return fmt.Errorf("the watch ended after revision %d: %v", revision, response.Err())
			}
			for _, event := range response.Events {
				if revision++; event.Kv.ModRevision != revision {
					return fmt.Errorf("expected revision %d, but got %v", revision, event)
				}
			}
		}
		if err := member.Start(); err != nil {
			return err
		}
	}
	return nil
}

// putUntilAcknowledged repeats a put, because the client does not repeat a write whose outcome is unknown.
func (f fixture) putUntilAcknowledged(ctx context.Context) (revision int64, err error) {
	for retry := time.Tick(100 * time.Millisecond); ; <-retry {
		put, err := f.Put(ctx, "watched", "")
		if err == nil {
			return put.Header.Revision, nil
		} else if ctx.Err() != nil {
			return 0, err
		}
	}
}

func failure[T any](_ T, err error) error { return err }
