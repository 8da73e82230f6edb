package holdfast

import (
	"context"
	"fmt"
	"strconv"
	"strings"
)

// numberDigits is the length of the number in a numbered key.
const numberDigits = 20

// NumberedKey returns prefix followed by number as 20 digits.
func NumberedKey(prefix string, number uint64) string {
	return fmt.Sprintf("%s%0*d", prefix, numberDigits, number)
}

// KeyNumber returns the number in key, or false if it is not a numbered key of prefix.
func KeyNumber(prefix, key string) (uint64, bool) {
	digits, ok := strings.CutPrefix(key, prefix)
	number, err := strconv.ParseUint(digits, 10, 64)
	if !ok || len(digits) != numberDigits || err != nil {
		return 0, false
	}
	return number, true
}

// PutNumbered creates the next [NumberedKey] of prefix, and returns its number. Numbers rise in
// commit order, can have gaps, and are not revisions. Call it on a [Session], so that a lost reply
// does not leave the outcome unknown.
//
// For a stream of messages, use a [Log], which is faster and has retention and consumers.
func (kv KV) PutNumbered(ctx context.Context, prefix string, value []byte, options ...PutOption) (uint64, error) {
	numbers, err := kv.PutNumberedBatch(ctx, prefix, [][]byte{value}, options...)
	if err != nil {
		return 0, err
	}
	return numbers[0], nil
}

// PutNumberedBatch atomically creates a numbered key for each value, and returns the numbers, which
// are consecutive. The values must fit into one transaction.
func (kv KV) PutNumberedBatch(ctx context.Context, prefix string, values [][]byte, options ...PutOption) ([]uint64, error) {
	if len(values) == 0 {
		return nil, nil
	}
	ops := make([]Op, len(values))
	for i, value := range values {
		ops[i] = OpPutNumbered(prefix, value, options...)
	}
	done, err := kv.Txn(ctx, ops...)
	if err != nil {
		return nil, err
	}
	numbers := make([]uint64, len(values))
	for i, result := range done.Results {
		var ok bool
		if numbers[i], ok = KeyNumber(prefix, result.Key); !ok {
			return nil, malformedReply(fmt.Errorf("%q is not a numbered key of the prefix %q", result.Key, prefix))
		}
	}
	return numbers, nil
}
