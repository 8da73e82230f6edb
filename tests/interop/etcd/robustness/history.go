package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// history records every change of the cluster. etcd's checks need the list of persisted requests,
// which etcd's own driver reads from its log files. This driver derives the list from a watch on
// each member, and checks it against the writes that the clients saw acknowledged.
type history struct {
	mutex sync.Mutex
	// changes has the events of each revision. Revisions 0 and 1 have none.
	changes   [][]*mvccpb.Event
	violation error
}

func newHistory() *history { return &history{changes: make([][]*mvccpb.Event, 2)} }

func (h *history) revision() int64 {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return int64(len(h.changes)) - 1
}

// follow records the events of one member until the context ends.
func (h *history) follow(ctx context.Context, endpoint string) error {
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	go func() {
		defer c.Close()
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			for response := range c.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(h.revision()+1)) {
				h.add(response.Events)
			}
		}
	}()
	return nil
}

func (h *history) add(events []*clientv3.Event) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	for len(events) > 0 {
		revision, change := events[0].Kv.ModRevision, []*mvccpb.Event(nil)
		for ; len(events) > 0 && events[0].Kv.ModRevision == revision; events = events[1:] {
			change = append(change, (*mvccpb.Event)(events[0]))
		}
		switch next := int64(len(h.changes)); {
		case revision == next:
			h.changes = append(h.changes, change)
		case revision > next:
			h.violation = fmt.Errorf("a watch skipped revision %d", next)
		case !slices.EqualFunc(change, h.changes[revision], func(a, b *mvccpb.Event) bool { return proto.Equal(a, b) }):
			h.violation = fmt.Errorf("members disagree on revision %d: %v and %v", revision, change, h.changes[revision])
		}
	}
}

func (h *history) waitFor(ctx context.Context, revision int64) error {
	for ; h.revision() < revision; time.Sleep(10 * time.Millisecond) {
		if ctx.Err() != nil {
			return fmt.Errorf("the watches stopped at revision %d of %d", h.revision(), revision)
		}
	}
	return nil
}

// compactRepeatedly compacts at random revisions, but never beyond the recorded history.
func (h *history) compactRepeatedly(ctx context.Context, c *client.RecordingClient, finish <-chan struct{}) {
	for last := int64(1); ; {
		select {
		case <-finish:
			return
		case <-time.After(traffic.CompactionDefault.Period):
		}
		if recorded := h.revision(); recorded > last {
			last += 1 + rand.Int64N(recorded-last)
			attempt, cancel := context.WithTimeout(ctx, traffic.RequestTimeout)
			_, _ = c.Compact(attempt, last) // The client records the result.
			cancel()
		}
	}
}

// check applies etcd's checks to the clients' reports. The history is valid if one explanation of
// its ambiguous revisions passes them; `explanation` names the last one tried, if there were several.
func (h *history) check(logger *zap.Logger, config validate.Config, reports []report.ClientReport) (result validate.RobustnessResult, explanation string, err error) {
	known, err := h.matchClients(reports)
	if err != nil {
		return result, "", err
	}
	for choices, isLast := 0, false; !isLast; choices++ {
		persisted, ambiguous := h.persistedRequests(known, choices)
		result = validate.ValidateAndReturnVisualize(logger, config, reports, persisted, validationTimeout)
		isLast = result.Linearization.Status != validate.Failure || choices+1 == 1<<ambiguous
		if ambiguous > 0 {
			explanation = fmt.Sprintf(", explanation %d of %d", choices+1, 1<<ambiguous)
		}
	}
	return result, explanation, nil
}

// persistedRequests returns requests that produce the recorded history when they are replayed.
//
// Events do not show their cause. If a revision deletes only keys of one lease, and a delete
// of those keys got no reply, then either that delete or a revocation made the revision. Each bit
// of `choices` decides one such revision, and `ambiguous` is their number.
func (h *history) persistedRequests(known clientWrites, choices int) (requests []model.EtcdRequest, ambiguous int) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	leaseOf, granted := map[string]int64{}, map[int64]bool{}
	for revision := 2; revision < len(h.changes); revision++ {
		change := h.changes[revision]
		lease := leaseOf[string(change[0].Kv.Key)]
		isRevocation := lease != 0 && !known.written[int64(revision)] && known.revoked[lease]
		mayBeDelete := true
		for _, event := range change {
			key := string(event.Kv.Key)
			isRevocation = isRevocation && !isPut(event) && leaseOf[key] == lease
			mayBeDelete = mayBeDelete && known.uncertainDeletes[key]
			leaseOf[key] = event.Kv.Lease
		}
		if isRevocation && mayBeDelete {
			isRevocation = choices>>ambiguous&1 == 1
			ambiguous++
		}
		if isRevocation {
			requests = append(requests, model.EtcdRequest{Type: model.LeaseRevoke, LeaseRevoke: &model.LeaseRevokeRequest{LeaseID: lease}})
			delete(granted, lease)
			continue
		}
		if lease := change[0].Kv.Lease; lease != 0 && !granted[lease] {
			requests = append(requests, model.EtcdRequest{Type: model.LeaseGrant, LeaseGrant: &model.LeaseGrantRequest{LeaseID: lease}})
			granted[lease] = true
		}
		requests = append(requests, transactionOf(change))
	}
	// A failed compaction may have taken effect. Listing it keeps it in the linearizability check.
	return append(requests, known.uncertainCompactions...), ambiguous
}

// clientWrites is what the clients know about their writes.
type clientWrites struct {
	// written has the revisions of acknowledged transactions that changed a key.
	written map[int64]bool
	// revoked has the leases whose revocation was requested, with or without a reply.
	revoked map[int64]bool
	// uncertainDeletes has the keys of deletes without a reply.
	uncertainDeletes     map[string]bool
	uncertainCompactions []model.EtcdRequest
}

// matchClients checks that each acknowledged write is in the history at its revision, and that the
// members agree on the history.
func (h *history) matchClients(reports []report.ClientReport) (known clientWrites, err error) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	known.written, known.revoked, known.uncertainDeletes = map[int64]bool{}, map[int64]bool{}, map[string]bool{}
	err = h.violation
	for _, recorded := range reports {
		for _, operation := range recorded.KeyValue {
			request, response := operation.Input.(model.EtcdRequest), operation.Output.(model.MaybeEtcdResponse)
			switch {
			case request.Type == model.Compact && response.Error != "":
				known.uncertainCompactions = append(known.uncertainCompactions, request)
			case request.Type == model.LeaseRevoke:
				known.revoked[request.LeaseRevoke.LeaseID] = true
			case request.Type != model.Txn:
			case response.Error != "":
				for _, step := range request.Txn.AllOperations() {
					if step.Type == model.DeleteOperation {
						known.uncertainDeletes[step.Delete.Key] = true
					}
				}
			default:
				writes := effectiveWrites(request.Txn, response.Txn)
				if len(writes) == 0 {
					continue
				}
				known.written[response.Revision] = true
				if response.Revision >= int64(len(h.changes)) ||
					!slices.Equal(writes, transactionOf(h.changes[response.Revision]).Txn.OperationsOnSuccess) {
					err = errors.Join(err, fmt.Errorf("the acknowledged write %+v is not at revision %d", writes, response.Revision))
				}
			}
		}
	}
	return known, err
}

func effectiveWrites(request *model.TxnRequest, response *model.TxnResponse) (writes []model.EtcdOperation) {
	branch := request.OperationsOnSuccess
	if response.Failure {
		branch = request.OperationsOnFailure
	}
	for i, step := range branch {
		if step.Type == model.PutOperation || step.Type == model.DeleteOperation && response.Results[i].Deleted > 0 {
			writes = append(writes, step)
		}
	}
	return writes
}

func transactionOf(change []*mvccpb.Event) model.EtcdRequest {
	txn := &model.TxnRequest{}
	for _, event := range change {
		key := string(event.Kv.Key)
		step := model.EtcdOperation{Type: model.DeleteOperation, Delete: model.DeleteOptions{Key: key}}
		if isPut(event) {
			put := model.PutOptions{Key: key, Value: model.ToValueOrHash(string(event.Kv.Value)), LeaseID: event.Kv.Lease}
			step = model.EtcdOperation{Type: model.PutOperation, Put: put}
		}
		txn.OperationsOnSuccess = append(txn.OperationsOnSuccess, step)
	}
	return model.EtcdRequest{Type: model.Txn, Txn: txn}
}

func isPut(event *mvccpb.Event) bool { return event.Type == mvccpb.Event_PUT }
