package holdfast

// This file has the encodings of the requests and replies for logs.

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"time"

	"holdfast.invalid/holdfast/internal/packed"
	"holdfast.invalid/holdfast/internal/wire"
)

// The tags of log operations. The client does not use those that restore a log.
const (
	logAppend = iota
	logOpen
	logAdvance
	logMove
	logForget
	logTrim
	logRetain
	logDelete
	logSaveFingerprint = 12
	logLimit           = 13
	logOpenAt          = 14
)

// A cursor is the record of a producer or a consumer in a log. Each open starts a new epoch.
type cursor struct {
	isConsumer bool
	// name is empty for an unnamed producer.
	name  string
	epoch uint64
}

// A logOp is one change of one log. Its tag selects the fields that are sent.
type logOp struct {
	log    string
	tag    uint8
	cursor cursor
	// sequence counts the earlier advances of the cursor's epoch.
	sequence uint64
	// number is the progress of an advance or a fingerprint, or the position of an open, a move or
	// a trim.
	number    uint64
	checksum  uint32
	batch     []byte
	last      *uint64
	retention Retention
}

func (o *logOp) encode(e *wire.Encoder) {
	e.String(o.log)
	e.Uint8(o.tag)
	if o.tag == logOpen || o.tag == logAdvance || o.tag == logForget {
		e.Bool(o.cursor.isConsumer)
		e.String(o.cursor.name)
	}
	switch o.tag {
	case logAppend:
		o.encodeAppend(e)
	case logAdvance:
		e.Uint64(o.cursor.epoch)
		e.Uint64(o.sequence)
		e.Uint64(o.number)
	case logMove, logOpenAt:
		e.String(o.cursor.name)
		e.Uint64(o.number)
	case logForget:
		e.Uint64(o.cursor.epoch)
	case logTrim:
		e.Uint64(o.number)
	case logRetain:
		for _, limit := range o.retention.limits() {
			e.Uint64(*limit)
		}
	case logLimit:
		for _, limit := range o.retention.limits() {
			if e.Bool(limit != nil); limit != nil {
				e.Uint64(*limit)
			}
		}
	case logSaveFingerprint:
		e.String(o.cursor.name)
		e.Uint64(o.number)
		e.Uint32(o.checksum)
		e.Bytes(nil) // The source, which only the CLI uses.
	}
}

// encodeAppend writes the fields that an append has in a write of logs and in a transaction.
func (o *logOp) encodeAppend(e *wire.Encoder) {
	if e.Bool(o.last != nil); o.last != nil {
		e.Uint64(*o.last)
	}
	e.Bytes(o.batch)
}

// needsV11 reports whether the operation requires protocol version 11.
func (o logOp) needsV11() bool {
	switch o.tag {
	case logAppend:
		return packed.HasMetadata(o.batch)
	case logOpen:
		// An open fences its predecessor, so it must fail if the consumer's reads or the named
		// producer's batches would.
		return o.cursor.name != ""
	}
	return o.tag >= logSaveFingerprint
}

// limits returns the age in milliseconds and the bytes of a change: nil keeps a limit, and 0 removes it.
func (r Retention) limits() [2]*uint64 {
	var limits [2]*uint64
	if r.Age != 0 {
		if limits[0] = new(uint64); r.Age != Unlimited {
			*limits[0] = millis(r.Age)
		}
	}
	if r.Bytes != 0 {
		if limits[1] = new(uint64); r.Bytes != Unlimited {
			*limits[1] = r.Bytes
		}
	}
	return limits
}

// logWriteRequest is an atomic transaction on keys and logs.
type logWriteRequest struct {
	ops    []Op
	logOps []logOp
	// position is that of AtPosition, which the commit copies into its advance.
	position *uint64
	// invalid is why one of the appends must not be sent.
	invalid error
}

func (r *logWriteRequest) add(op LogAppendOp) {
	r.logOps, r.invalid = append(r.logOps, op.op), cmp.Or(r.invalid, op.check())
}

// moveAppends turns the appends among ops into log operations, as the protocol requires.
func (r *logWriteRequest) moveAppends() {
	var others []Op
	for _, op := range r.ops {
		if logAppend, ok := op.(LogAppendOp); ok {
			r.add(logAppend)
		} else {
			others = append(others, op)
		}
	}
	r.ops = others
}

func (logWriteRequest) kind() wire.Kind { return wire.LogWrite }

func (r logWriteRequest) encode(e *wire.Encoder) {
	encodeOps(e, r.ops)
	e.Len(len(r.logOps))
	for i := range r.logOps {
		r.logOps[i].encode(e)
	}
}

// isRepeatable reports whether the write may be sent again without a session.
func (r logWriteRequest) isRepeatable() bool {
	switch first := &r.logOps[0]; first.tag {
	case logAdvance:
		return true
	case logOpen, logOpenAt, logTrim:
		return len(r.ops) == 0 && len(r.logOps) == 1
	}
	return false
}

// logReadRequest reads a page of one log, or of all logs under a prefix.
type logReadRequest struct {
	// log is a name or a prefix.
	log      string
	isPrefix bool
	// id, for a log, and token, for a prefix, are those of the page that ended at start.
	id    uint64
	token []byte
	start LogStart
	// skip makes the read of a prefix ignore missed messages.
	skip bool
	// waitUntil is zero unless the request is a long poll. An attempt after that time does not
	// wait, so that a retry cannot outlast the call's deadline on a healthy node.
	waitUntil time.Time
	// consumer is nil for a reader. Otherwise the read fails once that cursor is fenced.
	consumer *cursor
}

func (r logReadRequest) kind() wire.Kind {
	switch {
	case r.isPrefix:
		return wire.LogPrefixRead
	case r.consumer != nil:
		return wire.LogConsume
	}
	return wire.LogRead
}

func (r logReadRequest) encode(e *wire.Encoder) {
	if e.String(r.log); !r.isPrefix {
		e.Uint64(r.id)
	}
	if e.Uint8(r.start.tag); r.start.tag != startBeginning && r.start.tag != startEnd {
		e.Uint64(r.start.number)
	}
	e.Bool(time.Now().Before(r.waitUntil))
	if r.isPrefix {
		e.Bool(r.skip)
		e.Bytes(r.token)
		e.Bool(r.consumer != nil)
	}
	if r.consumer != nil {
		e.String(r.consumer.name)
		e.Uint64(r.consumer.epoch)
	}
}

type logListRequest struct{ names KeyRange }

func (logListRequest) kind() wire.Kind          { return wire.LogList }
func (r logListRequest) encode(e *wire.Encoder) { r.names.encode(e) }

type logProducersRequest struct {
	log   string
	names KeyRange
}

func (logProducersRequest) kind() wire.Kind { return wire.LogProducers }

func (r logProducersRequest) encode(e *wire.Encoder) {
	e.String(r.log)
	r.names.encode(e)
}

type logWritten struct {
	revision uint64
	// number is the position of the first appended message, or the progress of an opened cursor.
	number uint64
	// bytesMax is the node's size limit for a write.
	bytesMax int
}

func decodeLogWritten(d *wire.Decoder) logWritten {
	d.Expect(wire.LogWritten)
	return logWritten{d.Uint64(), d.Uint64(), int(min(d.Uint32(), valueBytesMax))}
}

type logPage struct {
	id, start, next uint64
	token           []byte
	more            bool
	// batches has the batches with unread messages.
	batches []pageBatch
}

// A pageBatch is a cursor at the first unread message of a batch.
type pageBatch struct {
	packed.Cursor
	log string
}

// decodePage decodes the reply to the request.
func (r logReadRequest) decodePage(d *wire.Decoder) logPage {
	const batchBytesMin = 2*8 + 4
	var page logPage
	if r.isPrefix {
		d.Expect(wire.LogPrefixPage)
		page = logPage{start: d.Uint64(), next: d.Uint64(), more: d.Bool(), token: d.Bytes()}
	} else {
		d.Expect(wire.LogPage)
		page = logPage{id: d.Uint64(), start: d.Uint64(), next: d.Uint64(), more: d.Bool()}
	}
	batches := decodeList(d, batchBytesMin, func(d *wire.Decoder) pageBatch {
		log := r.log
		if r.isPrefix {
			log = d.Text()
		}
		position, timeMs := d.Uint64(), d.Uint64()
		batch, err := packed.Open(d.Bytes(), position, timeMs)
		if err != nil {
			d.Fail(err)
		}
		for batch.Position < page.start && batch.Next() {
		}
		return pageBatch{batch, log}
	})
	page.batches = slices.DeleteFunc(batches, func(b pageBatch) bool { return b.Position < page.start })
	return page
}

// position returns where a reader continues that has delivered no message of the page.
func (p *logPage) position() uint64 {
	if len(p.batches) > 0 {
		return p.batches[0].Position
	}
	return p.next
}

// countUpTo returns the number of unread messages, or messagesMax if there are more.
func (p *logPage) countUpTo(messagesMax int) int {
	count := 0
	for i := 0; i < len(p.batches) && count < messagesMax; i++ {
		count += p.batches[i].Remaining()
	}
	return min(count, messagesMax)
}

// advance drops the first unread message.
func (p *logPage) advance() {
	if !p.batches[0].Next() {
		p.batches = p.batches[1:]
	}
}

type logList struct {
	more bool
	logs []LogStatus
}

func decodeLogList(d *wire.Decoder) logList {
	const statusBytesMin = 65
	if d.Kind() != wire.LogDescriptions {
		d.Expect(wire.LogStatuses)
	}
	list := logList{d.Bool(), decodeList(d, statusBytesMin, decodeLogStatus)}
	if list.more && len(list.logs) == 0 {
		d.Fail(errors.New("an empty list of logs announces another one"))
	}
	return list
}

func decodeLogStatus(d *wire.Decoder) LogStatus {
	const consumerBytesMin = 4 + 2*8
	return LogStatus{
		Name: d.Text(), First: d.Uint64(), Last: d.Uint64(), Messages: d.Uint64(), Bytes: d.Uint64(),
		Retention: Retention{Age: decodeMillis(d), Bytes: d.Uint64()},
		Restoring: d.Bool(), Producers: d.Uint64(),
		Consumers: decodeList(d, consumerBytesMin, func(d *wire.Decoder) ConsumerStatus {
			consumer := ConsumerStatus{Name: d.Text(), Position: d.Uint64(), Lag: d.Uint64()}
			if d.Kind() == wire.LogDescriptions {
				consumer.Missed, consumer.LagTime = d.Bool(), decodeMillis(d)
			}
			return consumer
		}),
	}
}

func decodeMillis(d *wire.Decoder) time.Duration {
	const millisMax = uint64(math.MaxInt64 / time.Millisecond)
	return time.Duration(min(d.Uint64(), millisMax)) * time.Millisecond
}

type producerPage struct {
	more      bool
	producers []storedProducer
}

type storedProducer struct {
	ProducerStatus
	fingerprint fingerprint
}

func decodeProducerPage(d *wire.Decoder) producerPage {
	const producerBytesMin = 4 + 8 + 1
	d.Expect(wire.LogProducerList)
	page := producerPage{d.Bool(), decodeList(d, producerBytesMin, func(d *wire.Decoder) storedProducer {
		p := storedProducer{Name: d.Text(), Count: d.Uint64()}
		if d.Bool() {
			p.fingerprint = fingerprint{d.Uint32(), true}
			d.Skip(d.Len(1)) // The source.
		}
		return p
	})}
	if page.more && len(page.producers) == 0 {
		d.Fail(errEmptyPage)
	}
	return page
}
