package holdfast

// This file has the encodings of the requests and replies for logs.

import (
	"errors"
	"math"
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
	// number is the progress of an advance or a fingerprint, or the position of a move or a trim.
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
		if e.Bool(o.last != nil); o.last != nil {
			e.Uint64(*o.last)
		}
		e.Bytes(o.batch)
	case logAdvance:
		e.Uint64(o.cursor.epoch)
		e.Uint64(o.sequence)
		e.Uint64(o.number)
	case logMove:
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

// needsV11 reports whether the operation requires protocol version 11.
func (o logOp) needsV11() bool {
	// An open fences its predecessor, so it must fail if the consumer's reads or the named
	// producer's batches would.
	return o.tag == logSaveFingerprint || o.tag == logLimit || o.tag == logOpen && o.cursor.name != ""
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
	case logOpen, logTrim:
		return len(r.ops) == 0 && len(r.logOps) == 1
	}
	return false
}

type logReadRequest struct {
	log   string
	id    uint64
	start LogStart
	// waitUntil is zero unless the request is a long poll. An attempt after that time does not
	// wait, so that a retry cannot outlast the call's deadline on a healthy node.
	waitUntil time.Time
	// consumer is nil for a reader. Otherwise the read fails once that cursor is fenced.
	consumer *cursor
}

func (r logReadRequest) kind() wire.Kind {
	if r.consumer != nil {
		return wire.LogConsume
	}
	return wire.LogRead
}

func (r logReadRequest) encode(e *wire.Encoder) {
	e.String(r.log)
	e.Uint64(r.id)
	if e.Uint8(r.start.tag); r.start.tag == startPosition || r.start.tag == startTime {
		e.Uint64(r.start.number)
	}
	e.Bool(time.Now().Before(r.waitUntil))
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
	more            bool
	// batches has a cursor at the first unread message of each batch that has one.
	batches []packed.Cursor
}

func decodeLogPage(d *wire.Decoder) logPage {
	const batchBytesMin = 2*8 + 4
	d.Expect(wire.LogPage)
	page := logPage{id: d.Uint64(), start: d.Uint64(), next: d.Uint64(), more: d.Bool()}
	page.batches = decodeList(d, batchBytesMin, func(d *wire.Decoder) packed.Cursor {
		position, timeMs := d.Uint64(), d.Uint64()
		batch, err := packed.Open(d.Bytes(), position, timeMs)
		if err != nil {
			d.Fail(err)
		}
		return batch
	})
	for len(page.batches) > 0 && page.batches[0].Position < page.start {
		page.advance()
	}
	return page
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
	const consumerBytesMin, ageMsMax = 4 + 2*8, uint64(math.MaxInt64 / time.Millisecond)
	return LogStatus{
		Name: d.Text(), First: d.Uint64(), Last: d.Uint64(), Messages: d.Uint64(), Bytes: d.Uint64(),
		Retention: Retention{Age: time.Duration(min(d.Uint64(), ageMsMax)) * time.Millisecond, Bytes: d.Uint64()},
		Restoring: d.Bool(), Producers: d.Uint64(),
		Consumers: decodeList(d, consumerBytesMin, func(d *wire.Decoder) ConsumerStatus {
			return ConsumerStatus{Name: d.Text(), Position: d.Uint64(), Lag: d.Uint64(), Missed: d.Kind() == wire.LogDescriptions && d.Bool()}
		}),
	}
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
