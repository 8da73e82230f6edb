package holdfast

import (
	"context"
	"errors"

	"holdfast.invalid/holdfast/internal/wire"
)

// TxnResult is the result of [KV.Txn].
type TxnResult struct {
	// Revision is that of the write, or the current revision if nothing has changed.
	Revision uint64
	// Results has one element for each operation.
	Results []OpResult
}

// OpResult is the result of one operation, which says what fields it sets.
type OpResult struct {
	Held    bool
	Results []OpResult
	Deleted uint64
	Sum     int64
	Items   []Item
	More    bool
	Key     string
	// First and Last are the positions of the appended messages.
	First, Last uint64

	tag uint8
}

// Txn applies operations atomically, at one revision. A transaction has at most 30,000 operations
// and 64 branches, and must not exceed the limit of a value.
func (kv KV) Txn(ctx context.Context, ops ...Op) (TxnResult, error) {
	all := traitsOf(ops)
	switch {
	case all.invalid != nil:
		return TxnResult{}, all.invalid
	case all.numbered && (all.sequential || all.depth > 0):
		return TxnResult{}, notDone(ErrBadRequest, "OpPutNumbered cannot be combined with If or OpPutSequential; use Require")
	case all.appends && (all.numbered || all.sequential):
		return TxnResult{}, notDone(ErrBadRequest, "OpLogAppend cannot be combined with OpPutNumbered or OpPutSequential")
	case all.depth > txnDepthMax:
		return TxnResult{}, notDone(ErrTooLarge, "the transaction nests %d branches; the limit is %d", all.depth, txnDepthMax)
	}
	op := kv.write(txnRequest(ops))
	op.largeReply, op.needsV11 = all.reads, all.needsV11
	if all.numbered {
		op.request = appendRequest{ops}
	}
	if !all.writes {
		op.effect, op.session = readOnly, nil
	}
	return do(ctx, op, func(d *wire.Decoder) TxnResult {
		result := decodeTxnDone(d)
		if !resultsMatch(ops, result.Results) {
			d.Fail(errors.New("the results do not match the operations"))
		}
		return result
	})
}

// resultTags has the tag of the result for each tag of an operation.
var resultTags = [...]uint8{
	opIf: resultIf, opRequire: resultDone, opPut: resultDone, opDelete: resultDeleted, opAdd: resultSum,
	opRead: resultItems, opPutSequential: resultKey, opAdvance: resultDone,
}

// resultsMatch guarantees that the application can index the results without a panic.
func resultsMatch(ops []Op, results []OpResult) bool {
	if len(ops) != len(results) {
		return false
	}
	for i, result := range results {
		switch op := ops[i].(type) {
		case leaf:
			if result.tag != resultTags[op.tag] {
				return false
			}
		case numberedOp:
			if result.tag != resultKey {
				return false
			}
		case LogAppendOp:
			if result.tag != resultAppended {
				return false
			}
		case Branch:
			taken := op.otherwise
			if result.Held {
				taken = op.then
			}
			if result.tag != resultIf || !resultsMatch(taken, result.Results) {
				return false
			}
		}
	}
	return true
}

// Add atomically adds to a counter, which is stored as decimal text, and returns the sum. A missing
// key counts as 0. Call it on a [Session], so that a lost reply does not leave the outcome unknown.
func (kv KV) Add(ctx context.Context, key string, amount int64) (int64, error) {
	result, err := kv.Txn(ctx, OpAdd(key, amount))
	if err != nil {
		return 0, err
	}
	return result.Results[0].Sum, nil
}
