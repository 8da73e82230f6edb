package main

import (
	"context"
	"errors"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"holdfast/interop/etcd/cluster"
)

const replyTimeout = 20 * time.Second

// call is one request. Its revisions are numbered as on etcd.
type call struct {
	// method is the name of the RPC, which is unique across etcd's services.
	method  string
	request proto.Message
	// user selects the token to send. An empty name sends none.
	user string
}

// reply is a response or an error. Its revisions are numbered as on etcd.
type reply struct {
	response proto.Message
	err      error
}

// server is a raw gRPC connection to one member of a cluster. It never retries.
type server struct {
	cluster    *cluster.Cluster
	connection *grpc.ClientConn
	// tokens has the most recent token of each user, which may have become invalid.
	tokens    map[string]string
	revisions revisionMap
}

func startServer(program string, size, member int) (*server, error) {
	flags := []string{"--bcrypt-cost=4", "--auth-token-ttl=3600"}
	started, err := cluster.Start(cluster.Options{Program: program, Size: size, Flags: flags})
	if err != nil {
		return nil, err
	}
	connection, err := grpc.NewClient(started.Members[member].Endpoint,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)))
	if err != nil {
		started.Close()
		return nil, err
	}
	return &server{cluster: started, connection: connection, tokens: map[string]string{forger: "forged.1"}}, nil
}

func (s *server) close() {
	s.connection.Close()
	s.cluster.Close()
}

func (s *server) context(user string) context.Context {
	if token, ok := s.tokens[user]; ok {
		return metadata.AppendToOutgoingContext(context.Background(), "token", token)
	}
	return context.Background()
}

// send performs a call. The responses of a stream are merged into one.
func (s *server) send(c call) reply {
	ctx, cancel := context.WithTimeout(s.context(c.user), replyTimeout)
	defer cancel()
	method := findMethod(c.method)
	path := "/" + string(method.Parent().FullName()) + "/" + c.method
	request, response := s.revisions.toServer(c.request), newMessage(method.Output())
	var err error
	if method.IsStreamingServer() {
		err = s.stream(ctx, path, request, response)
	} else {
		err = s.connection.Invoke(ctx, path, request, response)
	}
	if err != nil {
		return reply{err: err}
	}
	if login, ok := response.(*pb.AuthenticateResponse); ok {
		s.tokens[c.request.(*pb.AuthenticateRequest).Name] = login.Token
	}
	return reply{response: s.revisions.fromServer(response)}
}

func (s *server) stream(ctx context.Context, path string, request, merged proto.Message) error {
	stream, err := s.connection.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, path)
	if err != nil {
		return err
	}
	// If the server has already ended the stream, RecvMsg returns its status.
	_ = stream.SendMsg(request)
	_ = stream.CloseSend()
	for {
		part := merged.ProtoReflect().New().Interface()
		if err := stream.RecvMsg(part); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		proto.Merge(merged, part)
	}
}

func findMethod(name string) protoreflect.MethodDescriptor {
	services := (&pb.RangeRequest{}).ProtoReflect().Descriptor().ParentFile().Services()
	for i := range services.Len() {
		if method := services.Get(i).Methods().ByName(protoreflect.Name(name)); method != nil {
			return method
		}
	}
	panic("unknown method " + name)
}
