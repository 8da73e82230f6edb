package main

import (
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
