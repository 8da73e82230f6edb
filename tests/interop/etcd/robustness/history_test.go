package main

import (
	"context"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

const (
	testKey   = "key"
	testLease = 7
)

// script records one client that sends one request at a time to a store with one key. A history
// of such requests is linearizable by construction.
type script struct {
	client  *model.AppendableHistory
	history *history
	now     time.Duration
	item    *mvccpb.KeyValue
}

// newScript starts with the key attached to a lease.
func newScript() *script {
	s := &script{client: model.NewAppendableHistory(identity.NewIDProvider()), history: newHistory()}
	s.read(nil)
	s.client.AppendLeaseGrant(s.tick(), s.tick(), &clientv3.LeaseGrantResponse{ResponseHeader: s.header(), ID: testLease}, nil)
	s.store("leased", testLease)
	s.client.AppendPutWithLease(testKey, "leased", testLease, s.tick(), s.tick(), &clientv3.PutResponse{Header: s.header()}, nil)
	return s
}

func (s *script) tick() time.Duration {
	s.now += time.Millisecond
	return s.now
}

func (s *script) header() *pb.ResponseHeader {
	return &pb.ResponseHeader{Revision: s.history.revision()}
}

// store creates the key, which must not exist.
func (s *script) store(value string, lease int64) {
	revision := s.history.revision() + 1
	s.item = &mvccpb.KeyValue{Key: []byte(testKey), Value: []byte(value), CreateRevision: revision, ModRevision: revision, Version: 1, Lease: lease}
	s.history.add([]*clientv3.Event{{Type: mvccpb.Event_PUT, Kv: s.item}})
}

func (s *script) remove() {
	s.item = nil
	s.history.add([]*clientv3.Event{{Type: mvccpb.Event_DELETE, Kv: &mvccpb.KeyValue{Key: []byte(testKey), ModRevision: s.history.revision() + 1}}})
}

func (s *script) read(item *mvccpb.KeyValue) {
	response := &clientv3.GetResponse{Header: s.header()}
	if item != nil {
		response.Kvs, response.Count = []*mvccpb.KeyValue{item}, 1
	}
	s.client.AppendRange(testKey, "", 0, 0, false, s.tick(), s.tick(), response, nil)
}

func (s *script) put(value string) {
	s.store(value, 0)
	s.client.AppendPut(testKey, value, s.tick(), s.tick(), &clientv3.PutResponse{Header: s.header()}, nil)
}

func (s *script) revoke() {
	if s.item != nil && s.item.Lease == testLease {
		s.remove()
	}
	s.client.AppendLeaseRevoke(testLease, s.tick(), s.tick(), &clientv3.LeaseRevokeResponse{Header: s.header()}, nil)
}

func (s *script) deleteWithoutReply(isApplied bool) {
	if isApplied {
		s.remove()
	}
	s.client.AppendDelete(testKey, s.tick(), s.tick(), nil, context.DeadlineExceeded)
}

func (s *script) check() error {
	reports := []report.ClientReport{{KeyValue: s.client.Operations()}}
	result, _, err := s.history.check(zap.NewNop(), validate.Config{}, reports)
	if err != nil {
		return err
	}
	return result.Error()
}

// Regression: the driver attributed the revocation's revision to the delete, which was sent later
// and never applied, and so rejected a legal history.
func TestRevocationBeforeALostDeleteIsLegal(t *testing.T) {
	s := newScript()
	s.revoke()
	s.put("again")
	s.deleteWithoutReply(false)
	s.read(s.item)
	if err := s.check(); err != nil {
		t.Fatal(err)
	}
}

func TestAppliedDeleteWithoutReplyBeforeARevocationIsLegal(t *testing.T) {
	s := newScript()
	s.deleteWithoutReply(true)
	s.put("again")
	s.revoke()
	s.read(s.item)
	if err := s.check(); err != nil {
		t.Fatal(err)
	}
}

func TestNoExplanationExcusesAStaleRead(t *testing.T) {
	s := newScript()
	revoked := s.item
	s.revoke()
	s.put("again")
	s.deleteWithoutReply(false)
	s.read(revoked)
	if s.check() == nil {
		t.Fatal("a read of a revoked key was accepted")
	}
}
