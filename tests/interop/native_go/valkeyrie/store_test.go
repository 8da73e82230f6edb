// Package valkeyrie runs the test suite of kvtools/valkeyrie against the native Go client, through
// an adapter that exists only for this test.
package valkeyrie

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/kvtools/valkeyrie/store"

	"holdfast.invalid/holdfast"
)

// adapter implements store.Store. A directory is a key prefix that ends with a slash.
type adapter struct{ client *holdfast.Client }

func children(directory string) holdfast.KeyRange {
	return holdfast.Prefix(strings.TrimSuffix(directory, "/") + "/")
}

func pairOf(item holdfast.Item) *store.KVPair {
	return &store.KVPair{Key: item.Key, Value: item.Value, LastIndex: item.ModRevision}
}

func lifetime(options *store.WriteOptions) []holdfast.PutOption {
	if options == nil || options.TTL == 0 {
		return nil
	}
	return []holdfast.PutOption{holdfast.WithTTL(options.TTL)}
}

func (a adapter) Put(ctx context.Context, key string, value []byte, options *store.WriteOptions) error {
	_, err := a.client.Put(ctx, key, value, lifetime(options)...)
	return err
}

func (a adapter) Get(ctx context.Context, key string, _ *store.ReadOptions) (*store.KVPair, error) {
	switch got, err := a.client.Get(ctx, key); {
	case err != nil:
		return nil, err
	case !got.Found:
		return nil, store.ErrKeyNotFound
	default:
		return pairOf(got.Item), nil
	}
}

func (a adapter) Exists(ctx context.Context, key string, _ *store.ReadOptions) (bool, error) {
	count, err := a.client.Count(ctx, holdfast.Key(key))
	return count == 1, err
}

func (a adapter) Delete(ctx context.Context, key string) error {
	_, err := a.client.Delete(ctx, key)
	return err
}

func (a adapter) DeleteTree(ctx context.Context, directory string) error {
	_, err := a.client.DeleteRange(ctx, children(directory))
	return err
}

func (a adapter) List(ctx context.Context, directory string, _ *store.ReadOptions) ([]*store.KVPair, error) {
	done, err := a.client.Txn(ctx, holdfast.OpGet(directory), holdfast.OpRange(children(directory)))
	if err != nil {
		return nil, err
	}
	if done.Results[1].More {
		return nil, errors.New("the directory exceeds one page")
	}
	var pairs []*store.KVPair
	for _, item := range done.Results[1].Items {
		pairs = append(pairs, pairOf(item))
	}
	if len(pairs)+len(done.Results[0].Items) == 0 {
		return nil, store.ErrKeyNotFound
	}
	return pairs, nil
}

func (a adapter) AtomicPut(ctx context.Context, key string, value []byte, previous *store.KVPair, _ *store.WriteOptions) (bool, *store.KVPair, error) {
	expect, conflict := holdfast.ExpectAbsent(), store.ErrKeyExists
	if previous != nil {
		expect, conflict = holdfast.ExpectRevision(previous.LastIndex), store.ErrKeyModified
	}
	switch result, err := a.client.CompareAndSet(ctx, key, expect, value); {
	case err != nil:
		return false, nil, err
	case !result.Swapped:
		return false, nil, conflict
	default:
		return true, &store.KVPair{Key: key, Value: value, LastIndex: result.ModRevision}, nil
	}
}

func (a adapter) AtomicDelete(ctx context.Context, key string, previous *store.KVPair) (bool, error) {
	switch result, err := a.client.CompareAndDelete(ctx, key, holdfast.ExpectRevision(previous.LastIndex)); {
	case err != nil || result.Swapped:
		return result.Swapped, err
	case result.ModRevision == 0:
		return false, store.ErrKeyNotFound
	default:
		return false, store.ErrKeyModified
	}
}

func (a adapter) Watch(ctx context.Context, key string, _ *store.ReadOptions) (<-chan *store.KVPair, error) {
	pairs, watcher := make(chan *store.KVPair), a.client.Mirror(holdfast.Key(key))
	go func() {
		defer close(pairs)
		defer watcher.Close()
		for event, err := range watcher.Events(ctx) {
			if err == nil && event.Item != nil {
				send(ctx, pairs, pairOf(*event.Item))
			}
		}
	}()
	return pairs, nil
}

func (a adapter) WatchTree(ctx context.Context, directory string, _ *store.ReadOptions) (<-chan []*store.KVPair, error) {
	trees, watcher := make(chan []*store.KVPair), a.client.Mirror(children(directory))
	go func() {
		defer close(trees)
		defer watcher.Close()
		tree := make(map[string]*store.KVPair)
		for events, err := watcher.Next(ctx); err == nil; events, err = watcher.Next(ctx) {
			for _, event := range events {
				if delete(tree, event.Key); event.Item != nil {
					tree[event.Key] = pairOf(*event.Item)
				}
			}
			send(ctx, trees, slices.Collect(maps.Values(tree)))
		}
	}()
	return trees, nil
}

func send[T any](ctx context.Context, ch chan<- T, value T) {
	select {
	case ch <- value:
	case <-ctx.Done():
	}
}

func (a adapter) NewLock(_ context.Context, key string, options *store.LockOptions) (store.Locker, error) {
	return &locker{client: a.client, key: key, options: options}, nil
}

func (a adapter) Close() error { return a.client.Close() }

// A locker holds the lock with the name of a key, and publishes a value in that key.
type locker struct {
	client  *holdfast.Client
	key     string
	options *store.LockOptions
	lock    *holdfast.Lock
}

func (l *locker) Lock(ctx context.Context) (<-chan struct{}, error) {
	lock, err := l.client.Lock(ctx, l.key, holdfast.SessionTTL(l.options.TTL))
	if err != nil {
		return nil, err
	}
	publish := holdfast.OpPut(l.key, l.options.Value, holdfast.Ephemeral(lock.Session()))
	if _, err := lock.Session().Txn(ctx, holdfast.Require(lock.Held()), publish); err != nil {
		return nil, errors.Join(err, lock.Release(ctx))
	}
	l.lock = lock
	return lock.Context().Done(), nil
}

func (l *locker) Unlock(ctx context.Context) error { return l.lock.Release(ctx) }
