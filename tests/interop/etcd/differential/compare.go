package main

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// ttlTolerance is how many seconds the remaining TTL of a lease may differ between the servers.
const ttlTolerance = 5

// compare returns what differs between two replies, or "" if they are equivalent.
func compare(want, got reply) string {
	if want.err != nil || got.err != nil {
		if outcome(want) == outcome(got) {
			return ""
		}
		return fmt.Sprintf("%s, but got %s", outcome(want), outcome(got))
	}
	expected, actual := normalize(want.response), normalize(got.response)
	if lease, ok := expected.(*pb.LeaseTimeToLiveResponse); ok {
		other := actual.(*pb.LeaseTimeToLiveResponse)
		if lease.TTL > 0 && max(lease.TTL-other.TTL, other.TTL-lease.TTL) <= ttlTolerance {
			other.TTL = lease.TTL
		}
	}
	return firstDifference(expected.ProtoReflect(), actual.ProtoReflect())
}

// normalize returns a copy without the values that also differ between two etcd clusters. Of
// identifiers, terms and tokens it keeps only whether they are set.
func normalize(response proto.Message) proto.Message {
	response = proto.Clone(response)
	walk(response.ProtoReflect(), func(message protoreflect.Message) {
		switch m := message.Interface().(type) {
		case *pb.ResponseHeader:
			m.ClusterId, m.MemberId, m.RaftTerm = min(m.ClusterId, 1), min(m.MemberId, 1), min(m.RaftTerm, 1)
		case *pb.AuthenticateResponse:
			if m.Token != "" {
				m.Token = "token"
			}
		case *pb.LeaseTimeToLiveResponse:
			slices.SortFunc(m.Keys, bytes.Compare)
		case *pb.LeaseLeasesResponse:
			slices.SortFunc(m.Leases, func(a, b *pb.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
		}
	})
	return response
}

// firstDifference returns the path of the first field that differs, without list indexes.
func firstDifference(want, got protoreflect.Message) string {
	fields := want.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		name, a, b := string(field.Name()), want.Get(field), got.Get(field)
		switch {
		case want.Has(field) != got.Has(field):
			return name
		case a.Equal(b):
		case field.Message() == nil || field.IsList() && a.List().Len() != b.List().Len():
			return name
		case field.IsList():
			for j := range a.List().Len() {
				if path := firstDifference(a.List().Get(j).Message(), b.List().Get(j).Message()); path != "" {
					return name + "." + path
				}
			}
		default:
			return name + "." + firstDifference(a.Message(), b.Message())
		}
	}
	return ""
}

// walk visits a message and all messages inside it.
func walk(message protoreflect.Message, visit func(protoreflect.Message)) {
	visit(message)
	message.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case field.Message() == nil:
		case field.IsList():
			for i := range value.List().Len() {
				walk(value.List().Get(i).Message(), visit)
			}
		default:
			walk(value.Message(), visit)
		}
		return true
	})
}

func newMessage(descriptor protoreflect.MessageDescriptor) proto.Message {
	messageType, err := protoregistry.GlobalTypes.FindMessageByName(descriptor.FullName())
	if err != nil {
		panic(err)
	}
	return messageType.New().Interface()
}

func outcome(r reply) string {
	if r.err == nil {
		return "OK"
	}
	failure := status.Convert(r.err)
	return fmt.Sprintf("%s %q", failure.Code(), failure.Message())
}

func (r reply) String() string {
	if r.err != nil {
		return outcome(r)
	}
	return abbreviate(normalize(r.response))
}

func (c call) String() string {
	if c.user == "" {
		return fmt.Sprintf("%s %s", c.method, abbreviate(c.request))
	}
	return fmt.Sprintf("%s %s as %s", c.method, abbreviate(c.request), c.user)
}

// abbreviate formats a message on one line, with long byte strings replaced by their length.
func abbreviate(root proto.Message) string {
	root = proto.Clone(root)
	walk(root.ProtoReflect(), func(message protoreflect.Message) {
		message.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
			if field.Kind() == protoreflect.BytesKind && !field.IsList() && len(value.Bytes()) > 32 {
				message.Set(field, protoreflect.ValueOfBytes(fmt.Appendf(nil, "<%d bytes>", len(value.Bytes()))))
			}
			return true
		})
	})
	return fmt.Sprintf("{%.2000s}", prototext.MarshalOptions{}.Format(root))
}
