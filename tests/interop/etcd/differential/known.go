package main

import (
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// knownDifference names the entry of docs/etcd.md that explains two different replies, or returns "".
// None of these differences changes the state of either server.
func knownDifference(c call, want, got reply) string {
	failed := func(text string) bool { return strings.HasSuffix(outcome(got), `etcdserver: `+text+`"`) }
	switch {
	case want.err != nil && (failed("request is too large") || failed("too many operations in txn request")):
		return "limits are checked first"
	case want.err != nil && c.method == "Authenticate" && failed("too many requests"):
		return "backoff after wrong passwords"
	case failed("user name is empty") && namesNothing(c):
		return "a request that names nothing needs a user"
	case want.err != nil && failed("key not found") && mayPutDeletedKey(c):
		return "a put cannot keep part of a key that its transaction deleted"
	default:
		return ""
	}
}

// namesNothing returns whether a call names no key and no user, so that etcd checks no permission.
func namesNothing(c call) bool {
	switch request := c.request.(type) {
	case *pb.TxnRequest:
		return isEmpty(request)
	case *pb.AuthUserGetRequest:
		return request.Name == ""
	default:
		return false
	}
}

func isEmpty(txn *pb.TxnRequest) bool {
	for _, branch := range [][]*pb.RequestOp{txn.Success, txn.Failure} {
		for _, operation := range branch {
			if nested := operation.GetRequestTxn(); nested == nil || !isEmpty(nested) {
				return false
			}
		}
	}
	return len(txn.Compare) == 0
}

// mayPutDeletedKey returns whether a call is a transaction with a put that keeps the value or lease of a key in the
// range of an open-ended delete. Both servers reject any other overlap of a put and a delete as a duplicate key.
func mayPutDeletedKey(c call) bool {
	txn, ok := c.request.(*pb.TxnRequest)
	if !ok {
		return false
	}
	all := flatten(txn)
	return slices.ContainsFunc(all, func(operation *pb.RequestOp) bool {
		put := operation.GetRequestPut()
		return (put.GetIgnoreValue() || put.GetIgnoreLease()) && slices.ContainsFunc(all, func(other *pb.RequestOp) bool {
			deletion := other.GetRequestDeleteRange()
			return string(deletion.GetRangeEnd()) == "\x00" && string(deletion.GetKey()) <= string(put.GetKey())
		})
	})
}

// flatten returns the operations of both branches of a transaction, and those of its nested transactions.
func flatten(txn *pb.TxnRequest) []*pb.RequestOp {
	var all []*pb.RequestOp
	for _, operation := range slices.Concat(txn.GetSuccess(), txn.GetFailure()) {
		all = append(append(all, operation), flatten(operation.GetRequestTxn())...)
	}
	return all
}
