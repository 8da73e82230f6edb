package main

// This file has the operations on logs, producers, readers and consumers.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"iter"
	"slices"
	"sync"
	"time"

	"holdfast.invalid/holdfast"
)

const readBytesMax = 256 << 10

// start is a place in a log, as a scenario writes it.
type start struct{ holdfast.LogStart }

func (s *start) UnmarshalJSON(data []byte) (err error) {
	switch {
	case string(data) == `"beginning"`:
		s.LogStart = holdfast.FromBeginning()
	case string(data) == `"end"`:
		s.LogStart = holdfast.FromEnd()
	case data[0] == '{':
		var at map[string]int64
		err = json.Unmarshal(data, &at)
		s.LogStart = holdfast.FromTime(time.UnixMilli(at["time_ms"]))
		if count, ok := at["last"]; ok {
			s.LogStart = holdfast.FromLast(uint64(count))
		}
	default:
		var position uint64
		err = json.Unmarshal(data, &position)
		s.LogStart = holdfast.FromPosition(position)
	}
	return err
}

func (d *driver) onLog(ctx context.Context, log holdfast.Log, r request) (any, error) {
	switch r.Do {
	case "append":
		options := []holdfast.AppendOption{holdfast.WithOps(ops(r.Operations)...)}
		if r.After != nil {
			options = append(options, holdfast.ExpectLast(*r.After))
		}
		if plain, ok := r.Values.plain(); ok {
			return log.AppendWith(ctx, plain, options...)
		}
		return log.AppendMessages(ctx, r.Values.messages(), options...)
	case "copy":
		source, _ := d.handles.Load(r.Source)
		messages, err := source.(*holdfast.LogReader).TryNext(ctx)
		if err != nil {
			return nil, err
		}
		return log.AppendMessages(ctx, messages)
	case "status":
		status, err := log.Status(ctx)
		return statusFields(status), err
	case "trim":
		return nil, log.Trim(ctx, *r.Before)
	case "retain":
		var retention holdfast.Retention
		if r.AgeMs != nil {
			retention.Age = cmp.Or(time.Duration(*r.AgeMs)*time.Millisecond, holdfast.Unlimited)
		}
		if r.Bytes != nil {
			retention.Bytes = cmp.Or(*r.Bytes, holdfast.Unlimited)
		}
		return nil, log.Retain(ctx, retention)
	case "producers":
		producers, err := log.Producers(ctx)
		all := []any{}
		for _, p := range producers {
			all = append(all, map[string]any{"name": p.Name, "count": p.Count})
		}
		return all, err
	case "delete":
		return nil, log.Delete(ctx)
	case "forget_producer":
		return nil, log.ForgetProducer(ctx, r.Name)
	case "producer":
		options := holdfast.ProducerOptions{Name: r.Name, Timeout: r.Timeout.duration(), Linger: r.Linger.duration()}
		if r.Require != nil {
			options.Require = []holdfast.Cond{r.Require.condition()}
		}
		opened, err := log.NewProducer(ctx, options)
		if err != nil {
			return nil, err
		}
		return opened.ResumedCount(), d.keep(r, &producer{Producer: opened}, nil)
	}
	return d.onSource(ctx, log, r)
}

// A source is a log or a prefix.
type source interface {
	NewReader(holdfast.LogStart) *holdfast.LogReader
	Messages(context.Context, holdfast.LogStart, ...holdfast.LogEnd) iter.Seq2[holdfast.Message, error]
	NewConsumerFrom(context.Context, string, holdfast.LogStart) (*holdfast.Consumer, error)
	MoveConsumer(context.Context, string, holdfast.LogStart) error
	ForgetConsumer(context.Context, string) error
}

func (d *driver) onSource(ctx context.Context, log source, r request) (any, error) {
	switch r.Do {
	case "move_consumer":
		return nil, log.MoveConsumer(ctx, r.Name, r.To.LogStart)
	case "forget_consumer":
		return nil, log.ForgetConsumer(ctx, r.Name)
	case "messages":
		var end holdfast.LogEnd
		if r.Before != nil {
			end = holdfast.BeforePosition(*r.Before)
		} else if r.UntilMs != nil {
			end = holdfast.BeforeTime(time.UnixMilli(*r.UntilMs))
		}
		return messageFields(collect(log.Messages(ctx, r.From.LogStart, end)))
	case "reader":
		reader := log.NewReader(r.From.LogStart)
		r.setLimits(reader)
		return nil, d.keep(r, reader, nil)
	case "consumer":
		consumer, err := log.NewConsumerFrom(ctx, r.Name, r.From.LogStart)
		if err == nil {
			r.setLimits(&consumer.LogReader)
		}
		return nil, d.keep(r, consumer, err)
	}
	return nil, unsupported(r)
}

// producer keeps the receipts since the last flush.
type producer struct {
	*holdfast.Producer
	mu       sync.Mutex
	receipts []holdfast.Receipt
}

func (p *producer) execute(ctx context.Context, r request) (any, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch r.Do {
	case "send":
		for _, value := range r.Values {
			receipt, err := value.send(ctx, p.Producer)
			if err != nil {
				return nil, err
			}
			p.receipts = append(p.receipts, receipt)
		}
		return nil, nil
	case "offer":
		for accepted, value := range r.Values {
			limited, cancel := context.WithTimeout(ctx, r.Wait.duration())
			receipt, err := value.send(limited, p.Producer)
			cancel()
			if errors.Is(err, context.DeadlineExceeded) {
				return accepted, nil
			} else if err != nil {
				return nil, err
			}
			p.receipts = append(p.receipts, receipt)
		}
		return len(r.Values), nil
	case "resume":
		if plain, ok := r.Values.plain(); ok {
			return resume(p.Resume, plain, func(value []byte) []byte { return value })
		}
		return resume(p.ResumeMessages, r.Values.messages(), func(m holdfast.Message) []byte { return m.Value })
	case "flush":
		return p.storedPositions(ctx, p.Flush)
	case "close":
		return p.storedPositions(ctx, p.Close)
	}
	return nil, unsupported(r)
}

func resume[M any](skip func(iter.Seq[M]) (iter.Seq[M], error), input []M, valueOf func(M) []byte) ([]string, error) {
	rest, err := skip(slices.Values(input))
	if err != nil {
		return nil, err
	}
	texts := []string{}
	for message := range rest {
		texts = append(texts, string(valueOf(message)))
	}
	return texts, nil
}

// storedPositions takes the positions of the receipts after flush. It does not wait for them, which
// would hide a flush that ends early.
func (p *producer) storedPositions(ctx context.Context, flush func(context.Context) error) ([]uint64, error) {
	err := flush(ctx)
	expired, cancel := context.WithTimeout(ctx, 0)
	defer cancel()
	positions := make([]uint64, len(p.receipts))
	for i := 0; i < len(positions) && err == nil; i++ {
		positions[i], err = p.receipts[i].Wait(expired)
	}
	if err == nil {
		p.receipts = nil
	}
	return positions, err
}

func onReader(ctx context.Context, reader *holdfast.LogReader, r request) (any, error) {
	switch r.Do {
	case "next":
		return messageFields(reader.Next(ctx))
	case "try_next":
		return messageFields(reader.TryNext(ctx))
	case "position":
		return reader.Position(), nil
	case "skip_missed":
		reader.SkipMissed()
		return nil, nil
	}
	return nil, unsupported(r)
}

func onConsumer(ctx context.Context, consumer *holdfast.Consumer, r request) (any, error) {
	if r.Do != "commit" {
		return onReader(ctx, &consumer.LogReader, r)
	}
	options := []holdfast.CommitOption{holdfast.WithOps(ops(r.Operations)...)}
	for _, to := range r.Appends {
		if plain, ok := to.Values.plain(); ok {
			options = append(options, holdfast.WithAppend(to.Log, plain...))
		} else {
			options = append(options, holdfast.WithAppendMessages(to.Log, to.Values.messages()...))
		}
	}
	if r.Position != nil {
		options = append(options, holdfast.AtPosition(*r.Position))
	}
	return nil, consumer.Commit(ctx, options...)
}

func (r request) setLimits(reader *holdfast.LogReader) {
	if r.MessagesMax != 0 {
		reader.SetLimits(r.MessagesMax, readBytesMax)
	}
}

func statusFields(status *holdfast.LogStatus) any {
	if status == nil {
		return nil
	}
	consumers := []any{}
	for _, c := range status.Consumers {
		consumers = append(consumers, map[string]any{
			"name": c.Name, "position": c.Position, "lag": c.Lag, "lag_ms": c.LagTime.Milliseconds(), "missed": c.Missed,
		})
	}
	return map[string]any{
		"first": status.First, "last": status.Last, "messages": status.Messages, "bytes": status.Bytes,
		"producers": status.Producers, "consumers": consumers,
		"retention": map[string]any{"age_ms": status.Retention.Age.Milliseconds(), "bytes": status.Retention.Bytes},
	}
}
