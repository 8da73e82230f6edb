package main

// This file converts the messages of scenarios. Values without keys and headers go through the
// client's calls for byte slices, so that the scenarios cover both sets of calls.

import (
	"context"
	"encoding/json"
	"iter"

	"holdfast.invalid/holdfast"
)

// value is a message to write: a string, or an object with a key and headers.
type value struct {
	holdfast.Message
	isPlain bool
}

type values []value

func (v *value) UnmarshalJSON(data []byte) error {
	var fields struct {
		Value   string
		Key     *string
		Headers [][2]string
	}
	var target any = &fields
	if v.isPlain = data[0] == '"'; v.isPlain {
		target = &fields.Value
	}
	err := json.Unmarshal(data, target)
	if v.Value = []byte(fields.Value); fields.Key != nil {
		v.Key = []byte(*fields.Key)
	}
	for _, header := range fields.Headers {
		v.Headers = append(v.Headers, holdfast.Header{Name: header[0], Value: []byte(header[1])})
	}
	return err
}

func (v value) send(ctx context.Context, p *holdfast.Producer) (holdfast.Receipt, error) {
	if v.isPlain {
		return p.Send(ctx, v.Value)
	}
	return p.SendMessage(ctx, v.Message)
}

// plain returns false if one of the values is an object.
func (vs values) plain() (all [][]byte, ok bool) {
	for _, v := range vs {
		if !v.isPlain {
			return nil, false
		}
		all = append(all, v.Value)
	}
	return all, true
}

func (vs values) messages() (all []holdfast.Message) {
	for _, v := range vs {
		all = append(all, v.Message)
	}
	return all
}

func (r request) logAppend() holdfast.LogAppendOp {
	op := holdfast.OpLogAppendMessages(r.Log, r.Values.messages()...)
	if plain, ok := r.Values.plain(); ok {
		op = holdfast.OpLogAppend(r.Log, plain...)
	}
	if r.After != nil {
		return op.After(*r.After)
	}
	return op
}

func collect(sequence iter.Seq2[holdfast.Message, error]) (messages []holdfast.Message, err error) {
	for message, err := range sequence {
		if err != nil {
			return nil, err
		}
		messages = append(messages, message)
	}
	return messages, nil
}

func messageFields(messages []holdfast.Message, err error) (any, error) {
	all := []any{}
	for _, m := range messages {
		headers := []pair{}
		for _, header := range m.Headers {
			headers = append(headers, pair{header.Name, string(header.Value)})
		}
		all = append(all, map[string]any{
			"position": m.Position, "time_ms": m.Time.UnixMilli(), "value": string(m.Value),
			"key": optionalText(m.Key, m.Key != nil), "headers": headers, "log": m.Log,
		})
	}
	return all, err
}
