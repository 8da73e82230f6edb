package main

// This file has the operations on keys, which clients and sessions share.

import (
	"context"
	"encoding/json"
	"slices"
	"sync"

	"holdfast.invalid/holdfast"
)

// A pair is a key and its value.
type pair [2]any

func (d *driver) onKV(ctx context.Context, kv holdfast.KV, r request) (any, error) {
	switch r.Do {
	case "put":
		if r.TTL != 0 {
			return kv.Put(ctx, r.Key, r.value(), holdfast.WithTTL(r.TTL.duration()))
		}
		return kv.Put(ctx, r.Key, r.value())
	case "delete":
		if r.Key == "" {
			result, err := kv.DeleteRange(ctx, r.keyRange())
			return result.Deleted, err
		}
		result, err := kv.Delete(ctx, r.Key)
		return result.Deleted, err
	case "compare_and_set":
		if r.Value == nil {
			result, err := kv.CompareAndDelete(ctx, r.Key, r.expect())
			return result.Swapped, err
		}
		result, err := kv.CompareAndSet(ctx, r.Key, r.expect(), r.value())
		return result.Swapped, err
	case "add":
		return kv.Add(ctx, r.Key, r.Amount)
	case "fence_advance":
		_, err := kv.Txn(ctx, holdfast.OpAdvance(r.Key, r.Token))
		return nil, err
	case "transaction":
		result, err := kv.Txn(ctx, ops(r.Operations)...)
		return results(r.Operations, result.Results), err
	case "draft":
		return nil, d.keep(r, kv.NewDraft(), nil)
	case "log":
		return nil, d.keep(r, kv.Log(r.Name), nil)
	case "log_prefix":
		return nil, d.keep(r, kv.LogPrefix(*r.Prefix), nil)
	case "logs":
		logs, err := kv.Logs(ctx, r.keyRange())
		names := []string{}
		for _, log := range logs {
			names = append(names, log.Name)
		}
		return names, err
	case "put_numbered":
		return kv.PutNumbered(ctx, *r.Prefix, r.value())
	case "pipeline":
		return d.pipeline(ctx, kv, r)
	case "burst":
		return nil, burst(ctx, kv, r)
	}
	return read(ctx, kv, r)
}

func read(ctx context.Context, kv holdfast.KV, r request) (any, error) {
	values := []any{}
	switch r.Do {
	case "get":
		options := []holdfast.ReadOption{holdfast.AtRevision(r.Revision)}
		if r.Stale {
			options = append(options, holdfast.Stale())
		}
		got, err := kv.Get(ctx, r.Key, options...)
		return optionalText(got.Value, got.Found), err
	case "get_many":
		all, err := kv.GetMany(ctx, slices.Repeat(r.Keys, r.times()))
		for _, got := range all {
			values = append(values, optionalText(got.Value, got.Found))
		}
		return values, err
	case "range":
		for item, err := range kv.Range(ctx, r.keyRange()) {
			if err != nil {
				return nil, err
			}
			values = append(values, pair{item.Key, string(item.Value)})
		}
		return values, nil
	case "history":
		for change, err := range kv.History(ctx, r.Key) {
			if err != nil {
				return nil, err
			}
			values = append(values, itemText(change.Item))
		}
		return values, nil
	}
	return nil, unsupported(r)
}

// pipeline makes its calls in concurrent goroutines, which is how a Go program pipelines.
func (d *driver) pipeline(ctx context.Context, kv holdfast.KV, r request) (any, error) {
	var calls []request
	if err := json.Unmarshal(r.Calls, &calls); err != nil {
		return nil, err
	}
	calls = slices.Repeat(calls, r.times())
	outcomes := make([]any, len(calls))
	var group sync.WaitGroup
	for i, call := range calls {
		group.Go(func() { outcomes[i] = outcome(d.onKV(ctx, kv, call)) })
	}
	group.Wait()
	return outcomes, nil
}

func burst(ctx context.Context, kv holdfast.KV, r request) error {
	var calls int
	if err := json.Unmarshal(r.Calls, &calls); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, r.Seconds.duration())
	defer cancel()
	all := slices.Repeat(ops(r.Operations), r.times())
	for range calls {
		go kv.Txn(ctx, all...)
	}
	<-ctx.Done()
	return nil
}

func ops(requests []request) []holdfast.Op {
	ops := make([]holdfast.Op, len(requests))
	for i, r := range requests {
		ops[i] = r.op()
	}
	return ops
}

// op returns nil for an unknown operation, which the client rejects.
func (r request) op() holdfast.Op {
	switch r.Do {
	case "if":
		return holdfast.If(r.condition()).Then(ops(r.Then)...).Else(ops(r.Else)...)
	case "require":
		return holdfast.Require(r.condition())
	case "put":
		return holdfast.OpPut(r.Key, r.value())
	case "add":
		return holdfast.OpAdd(r.Key, r.Amount)
	case "delete":
		return holdfast.OpDelete(r.keyRange())
	case "range":
		return holdfast.OpRange(r.keyRange())
	case "log_append":
		return r.logAppend()
	}
	return nil
}

func results(requests []request, done []holdfast.OpResult) []any {
	all := make([]any, len(done))
	for i, result := range done {
		switch r := requests[i]; r.Do {
		case "if":
			taken := r.Else
			if result.Held {
				taken = r.Then
			}
			all[i] = map[string]any{"held": result.Held, "results": results(taken, result.Results)}
		case "add":
			all[i] = result.Sum
		case "log_append":
			all[i] = map[string]any{"first": result.First, "last": result.Last}
		case "delete":
			all[i] = result.Deleted
		case "range":
			pairs := []pair{}
			for _, item := range result.Items {
				pairs = append(pairs, pair{item.Key, string(item.Value)})
			}
			all[i] = pairs
		}
	}
	return all
}

func (r request) condition() holdfast.Cond {
	switch {
	case r.Lock != "":
		return holdfast.Holds(r.Lock, r.Token)
	case r.Above != nil:
		return holdfast.Counter(r.Key, holdfast.Greater, *r.Above)
	case r.Value == nil:
		return holdfast.Absent(r.Key)
	}
	return holdfast.Value(r.Key, holdfast.Equal, r.value())
}

func (r request) expect() holdfast.Expect {
	switch expected := r.Expected.(type) {
	case string:
		return holdfast.ExpectValue([]byte(expected))
	case float64:
		return holdfast.ExpectRevision(uint64(expected))
	}
	return holdfast.ExpectAbsent()
}

func (r request) keyRange() holdfast.KeyRange {
	if r.Prefix != nil {
		return holdfast.Prefix(*r.Prefix)
	}
	if r.StartingAt != nil {
		return holdfast.From(*r.StartingAt)
	}
	return holdfast.Key(r.Key)
}

func (r request) value() []byte { return []byte(*r.Value) }

func (r request) times() int {
	if r.Times == nil {
		return 1
	}
	return *r.Times
}

func optionalText(value []byte, found bool) any {
	if !found {
		return nil
	}
	return string(value)
}

func itemText(item *holdfast.Item) any {
	if item == nil {
		return nil
	}
	return string(item.Value)
}
