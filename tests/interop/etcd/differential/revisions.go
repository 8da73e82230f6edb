package main

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// revisionMap translates between etcd's revisions and a server's. On holdfast, a change to users or
// roles takes a revision; on etcd it does not.
type revisionMap struct {
	// extra lists the server's revisions that have no counterpart on etcd, in ascending order.
	extra []int64
}

// toServer returns a copy of a request with the server's revisions.
func (m *revisionMap) toServer(request proto.Message) proto.Message {
	request = proto.Clone(request)
	rewriteRevisions(request, func(revision int64) int64 {
		for _, extra := range m.extra {
			if extra <= revision {
				revision++
			}
		}
		return revision
	})
	return request
}

// fromServer rewrites a response to etcd's revisions.
func (m *revisionMap) fromServer(response proto.Message) proto.Message {
	rewriteRevisions(response, func(revision int64) int64 {
		earlier, _ := slices.BinarySearch(m.extra, revision+1)
		return revision - int64(earlier)
	})
	return response
}

// addAfter records that the server has taken one more revision while etcd stays at `current`.
func (m *revisionMap) addAfter(current int64) {
	m.extra = append(m.extra, current+int64(len(m.extra))+1)
}

func rewriteRevisions(root proto.Message, rewrite func(int64) int64) {
	walk(root.ProtoReflect(), func(message protoreflect.Message) {
		message.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
			if field.Kind() == protoreflect.Int64Kind && strings.HasSuffix(string(field.Name()), "revision") {
				message.Set(field, protoreflect.ValueOfInt64(rewrite(value.Int())))
			}
			return true
		})
	})
}
