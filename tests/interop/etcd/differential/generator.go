package main

import (
	"bytes"
	"fmt"
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// stableSortMax is the largest result whose ties etcd sorts in a defined order.
const stableSortMax = 12

var (
	fewKeys = [stableSortMax]string{"\x00", "a", "a\x00", "a/1", "a/2", "a/\xff", "ab", "b", "b/1", "c", "\xff", "\xff\xff"}
	// leaseIDs are few, so that they are reused after a revocation.
	leaseIDs = []int64{1, 2, 3, 4, 1<<63 - 1, -7}
)

// generator makes random KV requests, some of them invalid. It follows etcd's replies so that
// revisions and comparisons are often near the actual values.
type generator struct {
	*rand.Rand
	keys                []string
	revision, compacted int64
	// isRestricted is set while the caller is not the administrator, and suppresses empty ranges.
	// holdfast always permits them; on etcd that depends on the permissions near the range.
	isRestricted bool
	// seen has a recent version of each key.
	seen map[string]*mvccpb.KeyValue
}

func newGenerator(seed uint64) *generator {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 0)), keys: fewKeys[:], revision: 1, seen: map[string]*mvccpb.KeyValue{}}
	if seed%4 == 0 {
		for i := range 100 {
			g.keys = append(g.keys, fmt.Sprintf("%c/%02d", 'a'+i%3, i))
		}
	}
	return g
}

func (g *generator) observe(response proto.Message) {
	walk(response.ProtoReflect(), func(message protoreflect.Message) {
		switch m := message.Interface().(type) {
		case *pb.ResponseHeader:
			g.revision = max(g.revision, m.Revision)
		case *mvccpb.KeyValue:
			g.seen[string(m.Key)] = m
		}
	})
}

func (g *generator) chance(percent float64) bool { return g.Float64()*100 < percent }

func (g *generator) pick[T any](choices ...T) T { return choices[g.IntN(len(choices))] }

func (g *generator) key() []byte {
	if g.chance(0.3) {
		return nil
	}
	return []byte(g.pick(g.keys...))
}

// keyRange returns a single key, a prefix, an open range, or a range that may be empty or inverted.
func (g *generator) keyRange(singlePercent float64) (key, end []byte) {
	if g.chance(singlePercent) {
		return g.key(), nil
	}
	switch g.IntN(6) {
	case 0:
		return []byte{0}, []byte{0}
	case 1:
		return g.key(), []byte{0}
	case 2, 3:
		prefix := g.pick([2]string{"a", "b"}, [2]string{"a/", "a0"}, [2]string{"b", "c"})
		return []byte(prefix[0]), []byte(prefix[1])
	default:
		key, end = g.key(), g.key()
		if g.isRestricted && bytes.Compare(key, end) >= 0 {
			return key, nil
		}
		return key, end
	}
}

func (g *generator) value() []byte {
	switch {
	case g.chance(0.02):
		// Above holdfast's native value limit, and above etcd's request limit.
		return bytes.Repeat([]byte{'x'}, g.pick(1100<<10, 1600<<10))
	case g.chance(2):
		return bytes.Repeat([]byte{byte(g.Uint32())}, g.IntN(5000))
	default:
		return []byte(g.pick("", "\x00", "1", "10", "2", "value", "\xff"))
	}
}

// someRevision returns a revision near the current one, near the last compaction, or between them.
func (g *generator) someRevision() int64 {
	switch g.IntN(10) {
	case 0:
		return g.compacted + g.Int64N(3) - 1
	case 1, 2:
		return g.revision + g.Int64N(4) - 2
	case 3, 4, 5:
		return g.revision - g.Int64N(20)
	default:
		return g.compacted + g.Int64N(g.revision-g.compacted+1)
	}
}

// sometimes returns `value` in the given share of calls, and the zero value otherwise.
func (g *generator) sometimes[T any](percent float64, value T) (zero T) {
	if g.chance(percent) {
		return value
	}
	return zero
}

func (g *generator) rangeRequest() *pb.RangeRequest {
	r := &pb.RangeRequest{
		Limit:             g.sometimes(30, g.Int64N(7)-1),
		Revision:          g.sometimes(25, g.someRevision()),
		SortOrder:         g.sometimes(25, pb.RangeRequest_SortOrder(g.IntN(3))),
		Serializable:      g.chance(20),
		KeysOnly:          g.chance(15),
		CountOnly:         g.chance(10),
		MinModRevision:    g.sometimes(5, g.someRevision()),
		MaxModRevision:    g.sometimes(5, g.someRevision()),
		MinCreateRevision: g.sometimes(5, g.someRevision()),
		MaxCreateRevision: g.sometimes(5, g.someRevision()),
	}
	r.Key, r.RangeEnd = g.keyRange(30)
	if len(g.keys) <= stableSortMax {
		r.SortTarget = g.sometimes(25, pb.RangeRequest_SortTarget(g.IntN(5)))
	}
	if g.chance(0.2) {
		r.SortOrder = 9
	}
	if g.chance(0.2) {
		r.SortTarget = 9
	}
	return r
}

// streamRequest never has a sort target without an order. etcd accepts that combination but sorts
// each chunk separately, so that it skips and repeats keys.
func (g *generator) streamRequest() *pb.RangeRequest {
	r := g.rangeRequest()
	if r.SortOrder == pb.RangeRequest_NONE {
		r.SortTarget = pb.RangeRequest_KEY
	}
	return r
}

func (g *generator) put() *pb.PutRequest {
	r := &pb.PutRequest{Key: g.key(), PrevKv: g.chance(40), IgnoreValue: g.chance(5), IgnoreLease: g.chance(5)}
	if !r.IgnoreValue || g.chance(5) {
		r.Value = g.value()
	}
	if !r.IgnoreLease || g.chance(20) {
		r.Lease = g.sometimes(25, g.pick(leaseIDs...))
	}
	return r
}

func (g *generator) deleteRange() *pb.DeleteRangeRequest {
	r := &pb.DeleteRangeRequest{PrevKv: g.chance(50)}
	r.Key, r.RangeEnd = g.keyRange(80)
	return r
}

func (g *generator) txn(depth int) *pb.TxnRequest {
	r := &pb.TxnRequest{Success: g.operations(depth), Failure: g.operations(depth)}
	for range g.pick(0, 1, 1, 1, 2, 3) {
		r.Compare = append(r.Compare, g.comparison())
	}
	if g.chance(0.2) {
		// Around the limit of 128 operations.
		for range 123 + g.IntN(8) {
			r.Success = append(r.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("c")}}})
		}
	}
	return r
}

func (g *generator) operations(depth int) (operations []*pb.RequestOp) {
	for range g.pick(0, 1, 1, 1, 2, 2, 3, 4) {
		operation := &pb.RequestOp{}
		switch n := g.IntN(1000); {
		case n < 2: // An operation without a request.
		case n < 400:
			operation.Request = &pb.RequestOp_RequestPut{RequestPut: g.put()}
		case n < 520:
			operation.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: g.deleteRange()}
		case n < 620 && depth < 3:
			operation.Request = &pb.RequestOp_RequestTxn{RequestTxn: g.txn(depth + 1)}
		default:
			read := g.rangeRequest()
			// Inside a transaction, etcd reports a negative revision as compacted and holdfast does not.
			read.Revision = max(read.Revision, 0)
			operation.Request = &pb.RequestOp_RequestRange{RequestRange: read}
		}
		operations = append(operations, operation)
	}
	return operations
}

func (g *generator) comparison() *pb.Compare {
	c := &pb.Compare{Result: pb.Compare_CompareResult(g.IntN(4)), Target: pb.Compare_CompareTarget(g.IntN(5))}
	c.Key, c.RangeEnd = g.keyRange(80)
	known := g.sometimes(80, g.seen[string(c.Key)])
	offset := g.pick[int64](0, 0, 0, 0, 1, -1)
	// The operand is occasionally missing or belongs to another target.
	operand := c.Target
	if g.chance(2) {
		operand = pb.Compare_CompareTarget(g.IntN(6))
	}
	switch operand {
	case pb.Compare_VERSION:
		c.TargetUnion = &pb.Compare_Version{Version: known.GetVersion() + offset}
	case pb.Compare_CREATE:
		c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: known.GetCreateRevision() + offset}
	case pb.Compare_MOD:
		c.TargetUnion = &pb.Compare_ModRevision{ModRevision: known.GetModRevision() + offset}
	case pb.Compare_VALUE:
		c.TargetUnion = &pb.Compare_Value{Value: g.pick(known.GetValue(), g.value())}
	case pb.Compare_LEASE:
		c.TargetUnion = &pb.Compare_Lease{Lease: g.pick(known.GetLease(), g.pick(leaseIDs...))}
	}
	return c
}
