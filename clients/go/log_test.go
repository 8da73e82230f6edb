package holdfast_test

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"holdfast.invalid/holdfast"
)

func texts(messages []holdfast.Message, err error) (values []string) {
	for _, message := range must(messages, err) {
		values = append(values, string(message.Value))
	}
	return values
}

func errorOf[T any](_ T, err error) error { return err }

func TestLogAppendIsConditionalAndAtomic(t *testing.T) {
	ctx, client, p := setUp(t)
	log, one := must(client.NewSession(ctx, longTTL)).Log(p), [][]byte{[]byte("c")}
	equal(t, must(log.Status(ctx)), nil)
	first := must(log.AppendWith(ctx, [][]byte{[]byte("a"), nil}, holdfast.ExpectLast(0)))
	put := holdfast.WithOps(holdfast.OpPut(p+"key", nil))
	fails(t, errorOf(log.AppendWith(ctx, one, holdfast.ExpectLast(first), put)), holdfast.ErrConditionFailed)
	equal(t, must(client.Get(ctx, p+"key")).Found, false)
	last := must(log.AppendWith(ctx, one, holdfast.ExpectLast(first+1), put))
	equal(t, must(client.Get(ctx, p+"key")).Found, true)
	equal(t, texts(log.NewReader(holdfast.FromPosition(first+1)).Next(ctx)), []string{"", "c"})

	fails(t, errorOf(log.Append(ctx)), holdfast.ErrBadRequest)
	fails(t, errorOf(log.AppendWith(ctx, one, holdfast.WithOps(nil))), holdfast.ErrBadRequest)
	fails(t, errorOf(client.Log("line\nbreak").Append(ctx, nil)), holdfast.ErrBadRequest)

	check(client.Log(p+"other").Retain(ctx, holdfast.Retention{Age: time.Hour}))
	logs := must(client.Logs(ctx, holdfast.Prefix(p)))
	equal(t, len(logs), 2)
	equal(t, [3]uint64{logs[0].First, logs[0].Last, logs[0].Messages}, [3]uint64{first, last, 3})
	equal(t, logs[1].Retention.Age, time.Hour)
}

func TestConcurrentSendersGetThePositionsOfTheirMessages(t *testing.T) {
	ctx, client, p := setUp(t)
	producer := must(client.Log(p).NewProducer(ctx, holdfast.ProducerOptions{}))
	var receipts [4][2000]holdfast.Receipt
	var group sync.WaitGroup
	for sender := range receipts {
		group.Go(func() {
			var buffer []byte
			for i := range receipts[sender] {
				buffer = fmt.Appendf(buffer[:0], "%d %500d", sender, i)
				receipts[sender][i] = must(producer.Send(ctx, buffer))
			}
		})
	}
	group.Wait()
	var counts [len(receipts)]int
	// No flush precedes the read, because a producer sends all messages automatically.
	reader := client.Log(p).NewReader(holdfast.FromBeginning())
	for _, message := range take(4*2000, reader.Messages(ctx), func(m holdfast.Message) holdfast.Message { return m }) {
		sender := message.Value[0] - '0'
		i := counts[sender]
		if string(message.Value) != fmt.Sprintf("%d %500d", sender, i) || message.Position != must(receipts[sender][i].Wait(ctx)) {
			t.Fatalf("message %d of sender %d is %q at %d", i, sender, message.Value, message.Position)
		}
		counts[sender]++
	}
	check(producer.Close(ctx))
	equal(t, texts(reader.TryNext(ctx)), nil)
	fails(t, errorOf(producer.Send(ctx, nil)), holdfast.ErrClosed)
}

func TestNamedProducerResumesAndFencesItsPredecessor(t *testing.T) {
	ctx, client, p := setUp(t)
	log, named := client.Log(p), holdfast.ProducerOptions{Name: "import"}
	old := must(log.NewProducer(ctx, named))
	must(old.Send(ctx, []byte("a")))
	must(old.Send(ctx, []byte("b")))
	check(old.Flush(ctx))
	successor := must(log.NewProducer(ctx, named))
	equal(t, successor.ResumedCount(), 2)
	must(old.Send(ctx, []byte("fenced")))
	fails(t, old.Flush(ctx), holdfast.ErrFenced)
	must(successor.Send(ctx, []byte("c")))
	check(successor.Close(ctx))
	equal(t, texts(log.NewReader(holdfast.FromBeginning()).Next(ctx)), []string{"a", "b", "c"})
	equal(t, must(log.NewProducer(ctx, named)).ResumedCount(), 3)
	check(log.ForgetProducer(ctx, named.Name))
	equal(t, must(log.NewProducer(ctx, named)).ResumedCount(), 0)
}

func TestProducerStoresItsLargestMessageUntilItsLockIsReleased(t *testing.T) {
	ctx, client, p := setUp(t)
	lock := must(client.Lock(ctx, p, longTTL))
	producer := must(client.Log(p).NewProducer(ctx, holdfast.ProducerOptions{Require: []holdfast.Cond{lock.Held()}}))
	largest := make([]byte, producer.MessageBytesMax())
	fails(t, errorOf(producer.Send(ctx, append(largest, 0))), holdfast.ErrTooLarge)
	for _, message := range [][]byte{nil, nil, largest, nil} {
		must(producer.Send(ctx, message))
	}
	check(producer.Flush(ctx))
	check(lock.Release(ctx))
	fails(t, errorOf(must(producer.Send(ctx, nil)).Wait(ctx)), holdfast.ErrNotHolder)
	sizes := take(4, client.Log(p).NewReader(holdfast.FromBeginning()).Messages(ctx), func(m holdfast.Message) int { return len(m.Value) })
	equal(t, sizes, []int{0, 0, len(largest), 0})
}

func TestReaderContinuesAfterACanceledWait(t *testing.T) {
	ctx, client, p := setUp(t)
	log := client.Log(p)
	must(log.Append(ctx, []byte("old")))
	reader := log.NewReader(holdfast.FromEnd())
	equal(t, texts(reader.TryNext(ctx)), nil)
	short, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	fails(t, errorOf(reader.Next(short)), context.DeadlineExceeded)
	first := must(log.Append(ctx, []byte("aa"), []byte("b"), []byte("c")))
	reader.SetLimits(10, 1)
	equal(t, texts(reader.Next(ctx)), []string{"aa"})
	equal(t, reader.Position(), first+1)
	reader.SetLimits(10, 2)
	equal(t, texts(reader.Next(ctx)), []string{"b", "c"})
}

func TestReaderReportsMissedMessagesUntilItSkipsThem(t *testing.T) {
	ctx, client, p := setUp(t)
	log := client.Log(p)
	first := must(log.Append(ctx, []byte("a"), []byte("b"), []byte("c")))
	check(log.Trim(ctx, first+2))
	reader := log.NewReader(holdfast.FromPosition(first + 1))
	fails(t, errorOf(reader.Next(ctx)), holdfast.ErrMessagesMissed)
	fails(t, errorOf(reader.TryNext(ctx)), holdfast.ErrMessagesMissed)
	reader.SkipMissed()
	equal(t, texts(reader.Next(ctx)), []string{"c"})
	reader.SkipMissed()
	equal(t, texts(reader.TryNext(ctx)), nil)

	check(log.Delete(ctx))
	must(log.Append(ctx, []byte("new")))
	fails(t, errorOf(reader.Next(ctx)), holdfast.ErrMessagesMissed)
	reader.SkipMissed()
	equal(t, texts(reader.Next(ctx)), []string{"new"})
}

// The results of the whole backlog would not fit into a transaction.
func TestConsumersCopyABacklogExactlyOnce(t *testing.T) {
	const count = 10_000
	ctx, client, p := setUp(t)
	log := client.Log(p)
	producer := must(log.NewProducer(ctx, holdfast.ProducerOptions{}))
	for i := range count {
		must(producer.Send(ctx, fmt.Appendf(nil, "%300d", i)))
	}
	check(producer.Close(ctx))
	consumer := must(log.NewConsumer(ctx, "copy"))
	for round := 0; ; round++ {
		var values [][]byte
		for _, message := range must(consumer.TryNext(ctx)) {
			values = append(values, message.Value)
		}
		if len(values) == 0 {
			break
		}
		changes := []holdfast.CommitOption{
			holdfast.WithAppend(p+"copy", values...), holdfast.WithOps(holdfast.OpAdd(p+"count", int64(len(values)))),
		}
		if round%3 != 2 {
			check(consumer.Commit(ctx, changes...))
			continue
		}
		successor := must(log.NewConsumer(ctx, "copy"))
		fails(t, consumer.Commit(ctx, changes...), holdfast.ErrFenced)
		fails(t, errorOf(consumer.Next(ctx)), holdfast.ErrFenced)
		consumer = successor
	}
	equal(t, string(must(client.Get(ctx, p+"count")).Value), fmt.Sprint(count))
	equal(t, must(log.Status(ctx)).Consumers, []holdfast.ConsumerStatus{{Name: "copy", Position: consumer.Position()}})
	copies := client.Log(p + "copy").NewReader(holdfast.FromBeginning())
	for i, value := range take(count, copies.Messages(ctx), func(m holdfast.Message) []byte { return m.Value }) {
		if string(value) != fmt.Sprintf("%300d", i) {
			t.Fatalf("copy %d is %q", i, value)
		}
	}
}

func TestMovedConsumerStartsAtItsNewPlace(t *testing.T) {
	ctx, client, p := setUp(t)
	log := client.Log(p)
	first := must(log.Append(ctx, []byte("a"), []byte("b")))
	stored := must(log.NewReader(holdfast.FromBeginning()).Next(ctx))[0].Time
	for to, want := range map[holdfast.LogStart][]string{
		holdfast.FromBeginning():                 {"a", "b"},
		holdfast.FromPosition(first + 1):         {"b"},
		holdfast.FromTime(stored):                {"a", "b"},
		holdfast.FromTime(stored.Add(time.Hour)): nil,
		holdfast.FromEnd():                       nil,
	} {
		check(log.MoveConsumer(ctx, "billing", to))
		equal(t, texts(must(log.NewConsumer(ctx, "billing")).TryNext(ctx)), want)
	}
	check(log.ForgetConsumer(ctx, "billing"))
	equal(t, len(must(log.Status(ctx)).Consumers), 0)
}

// Closing a client discarded the messages of its producers, and returned no error.
func TestClientCloseStoresMessagesBeforeItReleasesLocks(t *testing.T) {
	ctx, client, p := setUp(t)
	closing := connect()
	lock := must(closing.Lock(ctx, p, longTTL))
	producer := must(closing.Log(p).NewProducer(ctx, holdfast.ProducerOptions{Require: []holdfast.Cond{lock.Held()}}))
	for range 1000 {
		must(producer.Send(ctx, make([]byte, 1000)))
	}
	check(closing.Close())
	equal(t, must(client.Log(p).Status(ctx)).Messages, 1000)
	fails(t, errorOf(producer.Send(ctx, nil)), holdfast.ErrClosed)
	check(producer.Close(ctx))
}

// A named producer skipped the start of a new input, because it knew only a count.
func TestResumeAcceptsOnlyTheStoredInput(t *testing.T) {
	ctx, client, p := setUp(t)
	log := client.Log(p)
	store := func(input string) error {
		producer := must(log.NewProducer(ctx, holdfast.ProducerOptions{Name: "import"}))
		rest, err := producer.Resume(bytes.SplitSeq([]byte(input), []byte(",")))
		if err != nil {
			return err
		}
		for message := range rest {
			must(producer.Send(ctx, message))
		}
		return producer.Close(ctx)
	}
	check(store("a,bc"))
	for _, other := range []string{"a", "a,bd,e", "ab,c,e", "bc,a,e"} {
		fails(t, store(other), holdfast.ErrConditionFailed)
	}
	check(store("a,bc,,d"))
	check(store("a,bc,,d,e"))
	equal(t, texts(log.NewReader(holdfast.FromBeginning()).Next(ctx)), []string{"a", "bc", "", "d", "e"})

	late := must(log.NewProducer(ctx, holdfast.ProducerOptions{Name: "late"}))
	must(late.Send(ctx, make([]byte, late.MessageBytesMax())))
	fails(t, errorOf(late.Resume(slices.Values([][]byte{}))), holdfast.ErrBadRequest)
	// Only opening a producer showed its count, and that fenced it.
	check(late.Flush(ctx))
	equal(t, must(log.Producers(ctx)), []holdfast.ProducerStatus{{Name: "import", Count: 5}, {Name: "late", Count: 1}})
	must(late.Send(ctx, nil))
	check(late.Close(ctx))
}

// A reader determined the end in its first call, and missed the messages until then.
func TestReaderFromTheEndGetsAllMessagesAfterItsCreation(t *testing.T) {
	ctx, client, p := setUp(t)
	log := client.Log(p)
	for _, value := range []string{"creates the log", "follows a message"} {
		readers := []*holdfast.LogReader{log.NewReader(holdfast.FromEnd()), must(log.OpenReader(ctx, holdfast.FromEnd()))}
		readers = append(readers, log.NewReader(holdfast.FromPosition(readers[0].Position())))
		must(log.Append(ctx, []byte(value)))
		for _, reader := range readers {
			equal(t, texts(reader.TryNext(ctx)), []string{value})
		}
	}
	unresolved := log.NewReader(holdfast.FromTime(time.Now())).Position()
	equal(t, unresolved, math.MaxUint64)
	fails(t, errorOf(log.NewReader(holdfast.FromPosition(unresolved)).TryNext(ctx)), holdfast.ErrFutureRevision)
	fails(t, log.MoveConsumer(ctx, "billing", holdfast.FromPosition(unresolved)), holdfast.ErrBadRequest)
}

// A replaced consumer kept receiving messages, and repeated their effects.
func TestReplacedConsumerCannotRead(t *testing.T) {
	ctx, client, p := setUp(t)
	log := client.Log(p)
	old := must(log.NewConsumer(ctx, "billing"))
	must(log.NewConsumer(ctx, "billing"))
	must(log.Append(ctx, []byte("a")))
	fails(t, errorOf(old.Next(ctx)), holdfast.ErrFenced)
}

// An overtaken consumer had the same status as one that had read everything.
func TestStatusMarksAConsumerThatHasMissedMessages(t *testing.T) {
	ctx, client, p := setUp(t)
	log := client.Log(p)
	position := must(log.Append(ctx, []byte("a")))
	check(log.MoveConsumer(ctx, "current", holdfast.FromEnd()))
	check(log.MoveConsumer(ctx, "overtaken", holdfast.FromBeginning()))
	check(log.Trim(ctx, position+1))
	consumers := must(log.Status(ctx)).Consumers
	equal(t, [2]bool{consumers[0].Missed, consumers[1].Missed}, [2]bool{false, true})
}

// Setting one limit removed the other.
func TestRetainKeepsAnOmittedLimit(t *testing.T) {
	ctx, client, p := setUp(t)
	log := client.Log(p)
	for _, step := range [][2]holdfast.Retention{
		{{Bytes: 1000}, {Bytes: 1000}},
		{{Age: time.Hour}, {Age: time.Hour, Bytes: 1000}},
		{{Bytes: holdfast.Unlimited}, {Age: time.Hour}},
		{{Age: holdfast.Unlimited, Bytes: 5}, {Bytes: 5}},
	} {
		check(log.Retain(ctx, step[0]))
		equal(t, must(log.Status(ctx)).Retention, step[1])
	}
	fails(t, log.Retain(ctx, holdfast.Retention{}), holdfast.ErrBadRequest)
}

// Only the message told a concurrent writer from a failed condition on a key.
func TestFailedExpectLastHasTheLastPosition(t *testing.T) {
	ctx, client, p := setUp(t)
	log, one := client.Log(p), [][]byte{nil}
	last := must(log.Append(ctx, nil))
	position, ok := holdfast.LastPositionOf(errorOf(log.AppendWith(ctx, one, holdfast.ExpectLast(0))))
	equal(t, [2]any{position, ok}, [2]any{last, true})
	err := errorOf(log.AppendWith(ctx, one, holdfast.ExpectLast(last), holdfast.WithOps(holdfast.Require(holdfast.Exists(p)))))
	fails(t, err, holdfast.ErrConditionFailed)
	_, ok = holdfast.LastPositionOf(err)
	equal(t, ok, false)
}
