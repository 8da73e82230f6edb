package main

// This file has the operations of each kind of handle, except those on keys and logs.

import (
	"context"
	"errors"
	"maps"
	"slices"

	"holdfast.invalid/holdfast"
)

func (d *driver) onClient(ctx context.Context, client *holdfast.Client, r request) (any, error) {
	switch r.Do {
	case "close":
		return nil, client.Close()
	case "compact":
		return client.Compact(ctx, r.Revision)
	case "session":
		session, err := client.NewSession(ctx, holdfast.SessionTTL(r.TTL.duration()))
		return nil, d.keep(r, session, err)
	case "lock":
		lock, err := client.Lock(ctx, r.Names[0], append(r.lockOptions(), holdfast.SessionTTL(r.TTL.duration()))...)
		return d.keepLock(r, lock, err)
	case "revoke_lock":
		return nil, client.RevokeLock(ctx, r.Name, r.Token)
	case "lock_state":
		state, err := client.LockState(ctx, r.Name)
		result := map[string]any{"token": nil, "waiters": state.Waiters}
		if state.Held {
			result["token"] = state.Token
		}
		return result, err
	case "leader":
		for leader, err := range client.Observe(ctx, r.Name) {
			if leader == nil {
				return nil, err
			}
			return string(leader.Value), nil
		}
	case "watch":
		var options []holdfast.WatchOption
		if r.After != nil {
			options = append(options, holdfast.AfterRevision(*r.After))
		}
		watcher, err := client.Watch(ctx, r.keyRange(), options...)
		return nil, d.keep(r, watcher, err)
	case "mirror":
		return nil, d.keep(r, client.Mirror(r.keyRange()), nil)
	}
	return d.onKV(ctx, client.KV, r)
}

func (d *driver) onSession(ctx context.Context, session *holdfast.Session, r request) (any, error) {
	switch {
	case r.Do == "close":
		return nil, session.Close(ctx)
	case r.Do == "state":
		return session.State().String(), nil
	case r.Do == "lock":
		lock, err := session.Lock(ctx, r.Names[0], r.lockOptions()...)
		return d.keepLock(r, lock, err)
	case r.Do == "campaign":
		leadership, err := session.Campaign(ctx, r.Name, r.value())
		if d.keep(r, leadership, err) != nil {
			return nil, err
		}
		return leadership.Token(), nil
	case r.Do == "put" && r.Ephemeral:
		return session.Put(ctx, r.Key, r.value(), holdfast.Ephemeral(session))
	}
	return d.onKV(ctx, session.KV, r)
}

func (r request) lockOptions() []holdfast.LockOption {
	options := []holdfast.LockOption{holdfast.Together(r.Names[1:]...)}
	if r.Wait != nil {
		options = append(options, holdfast.MaxWait(r.Wait.duration()))
	}
	if r.Shared {
		options = append(options, holdfast.Shared())
	}
	if r.Limit != 0 {
		options = append(options, holdfast.Semaphore(r.Limit))
	}
	return options
}

func (d *driver) keepLock(r request, lock *holdfast.Lock, err error) (any, error) {
	if errors.Is(err, holdfast.ErrLockUnavailable) {
		return nil, nil
	}
	if d.keep(r, lock, err) != nil {
		return nil, err
	}
	return lock.Token(), nil
}

func onLock(ctx context.Context, lock *holdfast.Lock, r request) (any, error) {
	switch r.Do {
	case "state":
		return lock.Session().State().String(), nil
	case "release":
		return nil, lock.Release(ctx)
	}
	return nil, unsupported(r)
}

func onLeadership(ctx context.Context, leadership *holdfast.Leadership, r request) error {
	switch r.Do {
	case "proclaim":
		return leadership.Proclaim(ctx, r.value())
	case "resign":
		return leadership.Resign(ctx)
	}
	return unsupported(r)
}

func onDraft(ctx context.Context, draft *holdfast.Draft, r request) (any, error) {
	switch r.Do {
	case "get":
		value, found, err := draft.Get(ctx, r.Key)
		return optionalText(value, found), err
	case "range":
		values, err := draft.Range(ctx, r.keyRange())
		pairs := []pair{}
		for _, key := range slices.Sorted(maps.Keys(values)) {
			pairs = append(pairs, pair{key, string(values[key])})
		}
		return pairs, err
	case "put":
		draft.Put(r.Key, r.value())
		return nil, nil
	case "delete":
		draft.Delete(r.Key)
		return nil, nil
	case "log_append":
		draft.LogAppend(r.logAppend())
		return nil, nil
	case "commit":
		return draft.Commit(ctx)
	}
	return nil, unsupported(r)
}

func onWatcher(ctx context.Context, watcher *holdfast.Watcher, r request) (any, error) {
	switch r.Do {
	case "close":
		watcher.Close()
		return nil, nil
	case "next":
		if r.Wait != nil {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, r.Wait.duration())
			defer cancel()
		}
		events, err := watcher.Next(ctx)
		if errors.Is(err, context.DeadlineExceeded) && ctx.Err() != nil {
			err = nil
		}
		return eventPairs(events), err
	case "catch_up":
		watcher.RequestProgress()
		for all := []holdfast.Event(nil); ; {
			events, err := watcher.Next(ctx)
			if all = append(all, events...); len(events) == 0 {
				return eventPairs(all), err
			}
		}
	}
	return nil, unsupported(r)
}

func eventPairs(events []holdfast.Event) []pair {
	pairs := []pair{}
	for _, event := range events {
		pairs = append(pairs, pair{event.Key, itemText(event.Item)})
	}
	return pairs
}
