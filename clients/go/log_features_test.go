package holdfast_test

// This file tests keys and headers, appends in transactions, prefixes, starts and ends.

import (
	"iter"
	"slices"
	"testing"
	"time"

	"holdfast.invalid/holdfast"
)

func allTexts(messages iter.Seq2[holdfast.Message, error]) []string {
	return take(-1, messages, func(m holdfast.Message) string { return string(m.Value) })
}

// content returns the fields of a message that a write stores.
func content(m holdfast.Message) holdfast.Message {
	return holdfast.Message{Value: m.Value, Key: m.Key, Headers: m.Headers}
}

func keyedMessages() []holdfast.Message {
	return []holdfast.Message{
		{Value: []byte("a"), Key: []byte("k"), Headers: []holdfast.Header{{Name: "h", Value: []byte("1")}, {Name: "h", Value: []byte{}}}},
		{Value: []byte("plain")},
		{Value: []byte{}, Key: []byte{}},
	}
}

func TestEveryWriteKeepsKeysAndHeaders(t *testing.T) {
	ctx, client, p := setUp(t)
	log, copies := client.Log(p), client.Log(p+"copies")
	must(log.AppendMessages(ctx, keyedMessages()))
	consumer := must(log.NewConsumer(ctx, "copy"))
	received := must(consumer.Next(ctx))
	equal(t, received[0].Log, p)

	check(consumer.Commit(ctx, holdfast.WithAppendMessages(copies.Name(), received...), holdfast.WithAppendMessages(p)))
	must(client.Txn(ctx, holdfast.OpLogAppendMessages(copies.Name(), received...)))
	producer := must(copies.NewProducer(ctx, holdfast.ProducerOptions{}))
	for _, message := range received {
		must(producer.SendMessage(ctx, message))
	}
	check(producer.Close(ctx))
	equal(t, take(-1, copies.Messages(ctx, holdfast.FromBeginning()), content), slices.Repeat(keyedMessages(), 3))
}

func TestInvalidMessageLeavesTheProducerUsable(t *testing.T) {
	ctx, client, p := setUp(t)
	log := client.Log(p)
	producer := must(log.NewProducer(ctx, holdfast.ProducerOptions{}))
	invalid := holdfast.Message{Headers: []holdfast.Header{{Name: "\xff"}}}
	fails(t, errorOf(producer.SendMessage(ctx, invalid)), holdfast.ErrBadRequest)
	fails(t, errorOf(log.AppendMessages(ctx, []holdfast.Message{invalid})), holdfast.ErrBadRequest)
	// An empty key takes the marker, the length of the metadata, and its own length.
	const emptyKeyBytes = 4
	largest := holdfast.Message{Key: []byte{}, Value: make([]byte, producer.MessageBytesMax()-emptyKeyBytes)}
	must(producer.SendMessage(ctx, largest))
	largest.Value = append(largest.Value, 0)
	fails(t, errorOf(producer.SendMessage(ctx, largest)), holdfast.ErrTooLarge)
	check(producer.Close(ctx))
	equal(t, must(log.Status(ctx)).Messages, 1)
}

func TestResumeChecksKeysAndHeaders(t *testing.T) {
	ctx, client, p := setUp(t)
	open := func() *holdfast.Producer {
		return must(client.Log(p).NewProducer(ctx, holdfast.ProducerOptions{Name: "import"}))
	}
	input, producer := keyedMessages(), open()
	must(producer.SendMessage(ctx, input[0]))
	must(producer.Send(ctx, input[1].Value))
	check(producer.Close(ctx))
	equal(t, slices.Collect(must(open().ResumeMessages(slices.Values(input)))), input[2:])
	input[0].Headers[0].Name = "other"
	fails(t, errorOf(open().ResumeMessages(slices.Values(input))), holdfast.ErrConditionFailed)
}

func TestTransactionAppendsToAllLogsOrToNone(t *testing.T) {
	ctx, client, p := setUp(t)
	to := func(log, value string) holdfast.LogAppendOp { return holdfast.OpLogAppend(p+log, []byte(value)) }
	results := must(client.Txn(ctx,
		holdfast.OpLogAppend(p+"a", []byte("1"), []byte("2")).After(0),
		holdfast.If(holdfast.Exists(p)).Then(to("b", "untaken")).Else(to("b", "3")),
	)).Results
	equal(t, results[0].Last, results[0].First+1)
	equal(t, results[1].Results[0].Last, must(client.Log(p+"b").Status(ctx)).Last)
	fails(t, errorOf(client.Txn(ctx, to("b", "aborted"), to("a", "aborted").After(results[0].First))), holdfast.ErrConditionFailed)

	// The append among the operations follows the write's own, although it is passed first.
	must(client.Log(p+"a").AppendWith(ctx, [][]byte{[]byte("4")}, holdfast.WithOps(to("b", "6")), holdfast.WithAppend(p+"b", []byte("5"))))
	for last, want := range map[uint64]bool{0: true, results[0].Last: false} {
		draft := client.NewDraft()
		draft.LogAppend(to("c", "7").After(last))
		equal(t, must(draft.Commit(ctx)), want)
	}
	equal(t, allTexts(client.LogPrefix(p).Messages(ctx, holdfast.FromBeginning())), []string{"1", "2", "3", "4", "5", "6", "7"})

	for _, ops := range [][]holdfast.Op{
		{holdfast.OpLogAppend(p)}, {holdfast.LogAppendOp{}},
		{to("a", ""), holdfast.OpPutNumbered(p, nil)}, {to("a", ""), holdfast.OpPutSequential(p, nil)},
	} {
		fails(t, errorOf(client.Txn(ctx, ops...)), holdfast.ErrBadRequest)
		fails(t, errorOf(client.Log(p).AppendWith(ctx, [][]byte{nil}, holdfast.WithOps(ops...))), holdfast.ErrBadRequest)
	}
}

func TestPrefixConsumerResumesAndSkipsOnlyMissedMessages(t *testing.T) {
	ctx, client, p := setUp(t)
	prefix, a, b := must(client.NewSession(ctx, longTTL)).LogPrefix(p), client.Log(p+"a"), client.Log(p+"b")
	equal(t, prefix.Prefix(), p)
	must(b.Append(ctx, []byte("b1")))
	consumer := must(prefix.NewConsumer(ctx, "view"))
	equal(t, must(consumer.Next(ctx))[0].Log, b.Name())
	check(consumer.Commit(ctx))

	must(b.Append(ctx, []byte("b2")))
	check(a.Trim(ctx, must(a.Append(ctx, []byte("trimmed"), []byte("a1")))+1))
	consumer = must(prefix.NewConsumer(ctx, "view"))
	fails(t, errorOf(consumer.Next(ctx)), holdfast.ErrMessagesMissed)
	consumer.SkipMissed()
	equal(t, texts(consumer.Next(ctx)), []string{"b2", "a1"})

	check(prefix.MoveConsumer(ctx, "view", holdfast.FromEnd()))
	fails(t, consumer.Commit(ctx), holdfast.ErrFenced)
	check(prefix.ForgetConsumer(ctx, "view"))
	fails(t, errorOf(prefix.OpenReader(ctx, holdfast.FromLast(1))), holdfast.ErrBadRequest)
}

func TestMessagesEndAtTheEarliestEnd(t *testing.T) {
	ctx, client, p := setUp(t)
	log, all := client.Log(p), holdfast.FromBeginning()
	first := must(log.Append(ctx, []byte("a"), []byte("b"), []byte("c")))
	stored := must(log.NewReader(all).Next(ctx))[0].Time
	later := holdfast.BeforeTime(stored.Add(time.Millisecond))
	equal(t, allTexts(log.Messages(ctx, all, later)), []string{"a", "b", "c"})
	equal(t, allTexts(log.Messages(ctx, all, later, holdfast.BeforeTime(stored))), nil)
	equal(t, allTexts(log.Messages(ctx, holdfast.FromLast(2), holdfast.BeforePosition(first+2), later)), []string{"b"})
	equal(t, allTexts(log.Messages(ctx, holdfast.FromEnd())), nil)
	equal(t, log.NewReader(holdfast.FromLast(1)).Position(), first+2)
}

func TestStartAppliesOnlyToANewConsumer(t *testing.T) {
	ctx, client, p := setUp(t)
	log := client.Log(p)
	first := must(log.Append(ctx, []byte("a"), []byte("b")))
	must(log.NewConsumerFrom(ctx, "late", holdfast.FromLast(1)))
	check(log.Trim(ctx, first+1))
	// The message from this time is gone, which only a new consumer has missed.
	missing := holdfast.FromTime(time.UnixMilli(1))
	equal(t, texts(must(log.NewConsumerFrom(ctx, "late", missing)).TryNext(ctx)), []string{"b"})
	fails(t, errorOf(must(log.NewConsumerFrom(ctx, "new", missing)).TryNext(ctx)), holdfast.ErrMessagesMissed)
}

func TestCommitAtAPositionDoesNotRewindOrOvertake(t *testing.T) {
	ctx, client, p := setUp(t)
	log := client.Log(p)
	first := must(log.Append(ctx, []byte("a"), []byte("b")))
	consumer := must(log.NewConsumer(ctx, "billing"))
	must(consumer.Next(ctx))
	fails(t, consumer.Commit(ctx, holdfast.AtPosition(consumer.Position()+1)), holdfast.ErrBadRequest)
	check(consumer.Commit(ctx, holdfast.AtPosition(first+1)))
	equal(t, texts(consumer.TryNext(ctx)), nil)
	equal(t, texts(must(log.NewConsumer(ctx, "billing")).TryNext(ctx)), []string{"b"})
	fails(t, errorOf(log.AppendWith(ctx, [][]byte{nil}, holdfast.AtPosition(first))), holdfast.ErrBadRequest)
}
