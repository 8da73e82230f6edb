package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"holdfast/interop/etcd/cluster"
)

const (
	answerTimeout = 20 * time.Second
	// heldLock is the name of a lock that is never released, and waitingLease a lease that may wait for it.
	heldLock, holdingLease, waitingLease = "~lock", 7001, 7002
)

// server is a cluster of one member, with an ordinary gRPC connection that observes the effects of requests.
type server struct {
	cluster    *cluster.Cluster
	connection *grpc.ClientConn
	// token is the administrator's token, once authentication is enabled.
	token string
}

func startServer(program string) (*server, error) {
	started, err := cluster.Start(cluster.Options{Program: program, Size: 1, Flags: []string{"--bcrypt-cost=4", "--auth-token-ttl=3600"}})
	if err != nil {
		return nil, err
	}
	connection, err := grpc.NewClient(started.Members[0].Endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		started.Close()
		return nil, err
	}
	s := &server{cluster: started, connection: connection}
	err = errors.Join(
		s.call("Lease/LeaseGrant", &pb.LeaseGrantRequest{ID: holdingLease, TTL: 86400}, &pb.LeaseGrantResponse{}),
		s.call("Lease/LeaseGrant", &pb.LeaseGrantRequest{ID: waitingLease, TTL: 86400}, &pb.LeaseGrantResponse{}),
		s.call("KV/Put", &pb.PutRequest{Key: fmt.Appendf(nil, "%s/%x", heldLock, holdingLease), Lease: holdingLease}, &pb.PutResponse{}))
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *server) close() {
	s.connection.Close()
	s.cluster.Close()
}

func (s *server) enableAuth() error {
	var login pb.AuthenticateResponse
	err := errors.Join(
		s.call("Auth/UserAdd", &pb.AuthUserAddRequest{Name: "root", Password: "secret"}, &pb.AuthUserAddResponse{}),
		s.call("Auth/UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}, &pb.AuthUserGrantRoleResponse{}),
		s.call("Auth/AuthEnable", &pb.AuthEnableRequest{}, &pb.AuthEnableResponse{}),
		s.call("Auth/Authenticate", &pb.AuthenticateRequest{Name: "root", Password: "secret"}, &login))
	s.token = login.Token
	return err
}

// send sends a varied put. It then deletes what the request has stored, so that every request finds the same state.
func (s *server) send(p protocol, variations []variation) (answer, error) {
	r := p.build(variations)
	for i := range r.headers {
		r.headers[i][1] = strings.ReplaceAll(r.headers[i][1], tokenPlaceholder, s.token)
	}
	result := p.exchange(s.cluster.Members[0].Endpoint, r)
	var deleted pb.DeleteRangeResponse
	err := s.call("KV/DeleteRange", &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte(heldLock), PrevKv: true}, &deleted)
	for _, kv := range deleted.PrevKvs {
		result.stored += fmt.Sprintf("%q=%q", kv.Key, kv.Value)
	}
	return result, err
}

func (s *server) call(method string, request, response any) error {
	ctx, cancel := context.WithTimeout(context.Background(), answerTimeout)
	defer cancel()
	if s.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", s.token)
	}
	return s.connection.Invoke(ctx, "/etcdserverpb."+method, request, response)
}
