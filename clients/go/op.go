package holdfast

// This file has the operations and conditions of transactions, and their encodings.

import (
	"cmp"
	"slices"

	"holdfast.invalid/holdfast/internal/wire"
)

// Op is an operation of a transaction. It is immutable, but refers to the values that it was given.
type Op interface {
	traits() traits
	encode(e *wire.Encoder)
}

// traits summarize operations, including nested ones.
type traits struct {
	writes, reads, numbered, sequential, appends bool
	// invalid is why an operation must not be sent.
	invalid error
	// needsV11 is set if protocol version 10 lacks one of the operations or conditions.
	needsV11 bool
	// depth is the nesting of branches.
	depth int
}

func traitsOf(ops []Op) (all traits) {
	for _, op := range ops {
		if op == nil {
			return traits{invalid: notDone(ErrBadRequest, "an operation is nil")}
		}
		all = all.and(op.traits())
	}
	return all
}

func (t traits) and(u traits) traits {
	return traits{
		writes: t.writes || u.writes, reads: t.reads || u.reads, numbered: t.numbered || u.numbered,
		sequential: t.sequential || u.sequential, appends: t.appends || u.appends, invalid: cmp.Or(t.invalid, u.invalid),
		needsV11: t.needsV11 || u.needsV11, depth: max(t.depth, u.depth),
	}
}

func encodeOps(e *wire.Encoder, ops []Op) {
	e.Len(len(ops))
	for _, op := range ops {
		if e.Overflowed() {
			return
		}
		op.encode(e)
	}
}

// The tags of operations.
const (
	opIf = iota
	opRequire
	opPut
	opDelete
	opAdd
	opRead
	opPutSequential
	opAdvance
	opLogAppend
)

// leaf is any operation on keys but a branch.
type leaf struct {
	tag    uint8
	fields func(e *wire.Encoder)
	// invalid and needsV11 are as in traits.
	invalid  error
	needsV11 bool
}

// numberedOp is a sequential put that makes its transaction an [appendRequest].
type numberedOp struct{ leaf }

func (numberedOp) traits() traits { return traits{writes: true, numbered: true} }

func (l leaf) traits() traits {
	return traits{
		writes: l.tag != opRequire && l.tag != opRead, reads: l.tag == opRead, sequential: l.tag == opPutSequential,
		invalid: l.invalid, needsV11: l.needsV11,
	}
}

func (l leaf) encode(e *wire.Encoder) {
	e.Uint8(l.tag)
	l.fields(e)
}

// OpPut sets a key.
func OpPut(key string, value []byte, options ...PutOption) Op {
	return store(opPut, key, value, options)
}

// OpPutNumbered creates the next numbered key of prefix, as [KV.PutNumbered] does. Its result has
// the Key. Its transaction can have [Require], but neither [If] nor [OpPutSequential].
func OpPutNumbered(prefix string, value []byte, options ...PutOption) Op {
	return numberedOp{store(opPutSequential, prefix, value, options)}
}

// OpPutSequential creates a key from prefix and the transaction's revision as 20 digits, with a
// value of at most 64 bytes. Its result has the Key. A transaction can have one for each prefix.
func OpPutSequential(prefix string, value []byte, options ...PutOption) Op {
	return store(opPutSequential, prefix, value, options)
}

func store(tag uint8, key string, value []byte, options []PutOption) leaf {
	var life uint64
	if len(options) > 0 {
		life = options[len(options)-1].life
	}
	return leaf{tag: tag, fields: func(e *wire.Encoder) {
		e.String(key)
		e.Bytes(value)
		e.Uint64(life)
	}}
}

// OpDelete deletes a range, which cannot be an empty [Prefix]. Its result has the number Deleted.
func OpDelete(keys KeyRange) Op {
	return leaf{tag: opDelete, fields: keys.encode, invalid: keys.checkDelete()}
}

// OpAdd adds to a counter, as [KV.Add] does. Its result has the Sum.
func OpAdd(key string, amount int64) Op { return withNumber(opAdd, key, uint64(amount)) }

// OpAdvance raises a fencing register, a key that holds the highest token seen, to token. It aborts
// the transaction with [ErrTokenPassed] if the register holds a higher token.
func OpAdvance(register string, token uint64) Op { return withNumber(opAdvance, register, token) }

func withNumber(tag uint8, key string, number uint64) Op {
	return leaf{tag: tag, fields: func(e *wire.Encoder) {
		e.String(key)
		e.Uint64(number)
	}}
}

// OpGet reads a key. Its result has one or no Items.
func OpGet(key string) Op { return OpRange(Key(key)) }

// OpRange reads a range, and does not accept [AtRevision]. Its result has the Items, and More if
// they are incomplete: all reads of a transaction together return at most one page. If a read
// without a [Limit] does not fit, a transaction that writes fails with [ErrTooLarge].
func OpRange(keys KeyRange, options ...RangeOption) Op {
	return leaf{tag: opRead, fields: newScan(keys, options).encode}
}

// Require aborts the transaction unless the condition holds after the preceding operations. The
// error is [ErrConditionFailed], or [ErrNotHolder] for a condition on a lock.
func Require(condition Cond) Op {
	return leaf{tag: opRequire, fields: condition.encode, needsV11: condition.needsV11()}
}

// LogAppendOp is an [Op] that appends messages to a log.
type LogAppendOp struct {
	op logOp
	// invalid is as in traits.
	invalid error
}

// OpLogAppend appends one or more messages to a log, at consecutive positions, and copies them at
// once. Its result has the positions First and Last. Its transaction can have at most 16 of [If],
// and neither [OpPutNumbered] nor [OpPutSequential].
func OpLogAppend(log string, messages ...[]byte) LogAppendOp {
	return LogAppendOp{op: logOp{log: log, tag: logAppend, batch: packValues(messages)}}
}

// OpLogAppendMessages is like [OpLogAppend], for messages with keys and headers.
func OpLogAppendMessages(log string, messages ...Message) LogAppendOp {
	batch, invalid := packMessages(messages)
	return LogAppendOp{logOp{log: log, tag: logAppend, batch: batch}, invalid}
}

// After returns the operation with the condition of [ExpectLast]: it aborts the transaction with
// [ErrConditionFailed] unless the log's last message has this position.
func (a LogAppendOp) After(last uint64) LogAppendOp {
	a.op.last = &last
	return a
}

func (a LogAppendOp) traits() traits {
	return traits{writes: true, appends: true, needsV11: true, invalid: a.check()}
}

// check returns why the operation, which may be the zero value, must not be sent.
func (a LogAppendOp) check() error {
	if a.invalid == nil && a.op.batch == nil {
		return notDone(ErrBadRequest, "an append needs at least one message")
	}
	return a.invalid
}

func (a LogAppendOp) encode(e *wire.Encoder) {
	e.Uint8(opLogAppend)
	e.String(a.op.log)
	a.op.encodeAppend(e)
}

// Branch is an [Op] that runs one of two lists of operations.
type Branch struct {
	conditions      []Cond
	then, otherwise []Op
	nested          traits
}

// If starts a branch, which is taken if all conditions hold before the transaction. Its result has
// Held, and the Results of the operations that ran. The transaction fails with [ErrBadRequest] if a
// condition names a key that an earlier operation has written.
func If(conditions ...Cond) Branch {
	b := Branch{conditions: slices.Clone(conditions)}
	b.nested.needsV11 = slices.ContainsFunc(conditions, Cond.needsV11)
	return b
}

// Then returns the branch with more operations for the case that all conditions hold.
func (b Branch) Then(ops ...Op) Branch {
	b.then, b.nested = slices.Concat(b.then, ops), b.nested.and(traitsOf(ops))
	return b
}

// Else returns the branch with more operations for the case that a condition does not hold.
func (b Branch) Else(ops ...Op) Branch {
	b.otherwise, b.nested = slices.Concat(b.otherwise, ops), b.nested.and(traitsOf(ops))
	return b
}

func (b Branch) traits() traits {
	b.nested.depth++
	return b.nested
}

func (b Branch) encode(e *wire.Encoder) {
	e.Uint8(opIf)
	e.Len(len(b.conditions))
	for _, condition := range b.conditions {
		condition.encode(e)
	}
	encodeOps(e, b.then)
	encodeOps(e, b.otherwise)
}

// Relation compares what is stored with what a condition gives.
type Relation uint8

// The relations.
const (
	Equal Relation = iota
	NotEqual
	Less
	Greater
)

// Cond is a condition for [If] and [Require].
type Cond struct {
	tag      uint8
	relation Relation
	// name is a key or a lock.
	name   string
	keys   KeyRange
	value  []byte
	number uint64
}

// The tags of conditions.
const (
	condValue = iota
	condVersion
	condCreateRevision
	condModRevision
	condHolds
	condEveryValue
	condCounter
)

// Value holds if the key exists, and its value has the relation to value in byte order. Use
// [Counter] to compare numbers.
func Value(key string, relation Relation, value []byte) Cond {
	return Cond{tag: condValue, relation: relation, name: key, value: value}
}

// Counter holds if the key's value, as a decimal integer, has the relation to n. A missing key counts
// as 0, and any other value aborts the transaction with [ErrNotACounter].
func Counter(key string, relation Relation, n int64) Cond {
	return Cond{tag: condCounter, relation: relation, name: key, number: uint64(n)}
}

// EveryValue holds if the range is not empty, and each of its values has the relation to value.
func EveryValue(keys KeyRange, relation Relation, value []byte) Cond {
	return Cond{tag: condEveryValue, relation: relation, keys: keys, value: value}
}

// Version holds if the Version of each key has the relation to n. An empty range compares as 0.
func Version(keys KeyRange, relation Relation, n uint64) Cond {
	return Cond{tag: condVersion, relation: relation, keys: keys, number: n}
}

// CreateRevision is like [Version], for the revision that created each key.
func CreateRevision(keys KeyRange, relation Relation, n uint64) Cond {
	return Cond{tag: condCreateRevision, relation: relation, keys: keys, number: n}
}

// ModRevision is like [Version], for the revision that last modified each key.
func ModRevision(keys KeyRange, relation Relation, n uint64) Cond {
	return Cond{tag: condModRevision, relation: relation, keys: keys, number: n}
}

// Absent holds if the key does not exist.
func Absent(key string) Cond { return Version(Key(key), Equal, 0) }

// Exists holds if the key exists.
func Exists(key string) Cond { return Version(Key(key), Greater, 0) }

// Holds holds if the lock is held with this fencing token. See also [Lock.Held].
func Holds(lock string, token uint64) Cond { return Cond{tag: condHolds, name: lock, number: token} }

// bytes returns what a [Require] of the condition counts towards the size limit of a write.
func (c Cond) bytes() int {
	const operationBytes = 48
	return operationBytes + len(c.name) + len(c.keys.start) + len(c.keys.end) + len(c.value)
}

func (c Cond) needsV11() bool { return c.tag == condCounter }

func (c Cond) encode(e *wire.Encoder) {
	e.Uint8(c.tag)
	if c.tag != condHolds {
		e.Uint8(uint8(c.relation))
	}
	if c.tag == condValue || c.tag == condHolds || c.tag == condCounter {
		e.String(c.name)
	} else {
		c.keys.encode(e)
	}
	if c.tag == condValue || c.tag == condEveryValue {
		e.Bytes(c.value)
	} else {
		e.Uint64(c.number)
	}
}
