package holdfast_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"time"

	"holdfast.invalid/holdfast"
)

func Example() {
	ctx := context.Background()
	client, err := holdfast.New(holdfast.Config{Endpoints: endpoints()})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	if _, err := client.Put(ctx, "city", []byte("Berlin")); err != nil {
		log.Fatal(err)
	}
	got, err := client.Get(ctx, "city")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(got.Found, string(got.Value))
	// Output: true Berlin
}

func ExampleKV_Range() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	if _, err := client.Txn(ctx, holdfast.OpPut("user/1", []byte("Alice")), holdfast.OpPut("user/2", []byte("Bob"))); err != nil {
		log.Fatal(err)
	}

	for item, err := range client.Range(ctx, holdfast.Prefix("user/"), holdfast.Descending()) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(item.Key, string(item.Value))
	}
	// Output:
	// user/2 Bob
	// user/1 Alice
}

func ExampleKV_Txn() {
	ctx, client := context.Background(), connect()
	defer client.Close()

	for _, guest := range []string{"alice", "bob"} {
		reserve := holdfast.If(holdfast.Absent("seat")).
			Then(holdfast.OpPut("seat", []byte(guest))).
			Else(holdfast.OpGet("seat"))
		done, err := client.Txn(ctx, reserve)
		if err != nil {
			log.Fatal(err)
		}
		if branch := done.Results[0]; !branch.Held {
			fmt.Printf("%s is too late: %s has the seat\n", guest, branch.Results[0].Items[0].Value)
		}
	}
	// Output: bob is too late: alice has the seat
}

func ExampleKV_Update() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	if _, err := client.Put(ctx, "balance", []byte("100")); err != nil {
		log.Fatal(err)
	}

	var balance int
	err := client.Update(ctx, func(ctx context.Context, draft *holdfast.Draft) error {
		value, _, err := draft.Get(ctx, "balance")
		if err != nil {
			return err
		}
		if balance, err = strconv.Atoi(string(value)); err != nil {
			return err
		}
		balance -= 30
		draft.Put("balance", []byte(strconv.Itoa(balance)))
		return nil
	})
	fmt.Println(balance, err)
	// Output: 70 <nil>
}

func ExampleCertaintyOf() {
	ctx, client := context.Background(), connect()
	defer client.Close()

	_, err := client.Txn(ctx, holdfast.Require(holdfast.Exists("ticket")), holdfast.OpAdd("admitted", 1))
	switch {
	case errors.Is(err, holdfast.ErrOutcomeUnknown):
		fmt.Println("read the counter before retrying")
	case errors.Is(err, holdfast.ErrConditionFailed):
		fmt.Println("no ticket:", holdfast.CertaintyOf(err))
	}
	// Output: no ticket: not done
}

func ExampleClient_Watch() {
	ctx, client := context.Background(), connect()
	defer client.Close()

	watcher, err := client.Watch(ctx, holdfast.Prefix("config/"))
	if err != nil {
		log.Fatal(err)
	}
	defer watcher.Close()
	if _, err := client.Put(ctx, "config/port", []byte("8080")); err != nil {
		log.Fatal(err)
	}
	for event, err := range watcher.Events(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(event.Key, string(event.Item.Value))
		break
	}
	// Output: config/port 8080
}

func ExampleClient_CommitOffset() {
	ctx, client := context.Background(), connect()
	defer client.Close()

	// A reader of the change feed watches all keys, and commits Position().Revision after its work.
	if err := client.CommitOffset(ctx, "indexer", 1); err != nil {
		log.Fatal(err)
	}
	fmt.Println(client.Readers(ctx))
	// Output: [{indexer 1}] <nil>
}

func ExampleKV_PutNumbered() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	session, err := client.NewSession(ctx, holdfast.SessionTTL(time.Minute))
	if err != nil {
		log.Fatal(err)
	}
	defer session.Close(ctx)

	number, err := session.PutNumbered(ctx, "orders/", []byte("two pizzas"))
	if err != nil {
		log.Fatal(err)
	}
	order, err := client.Get(ctx, holdfast.NumberedKey("orders/", number))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(string(order.Value))
	// Output: two pizzas
}

func ExampleProducer() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	lines := client.Log("lines")

	// The second run resumes after the lines that the first one has stored.
	for _, input := range []string{"one\ntwo", "one\ntwo\nthree"} {
		producer, err := lines.NewProducer(ctx, holdfast.ProducerOptions{Name: "import"})
		if err != nil {
			log.Fatal(err)
		}
		rest, err := producer.Resume(bytes.SplitSeq([]byte(input), []byte("\n")))
		if err != nil {
			log.Fatal(err)
		}
		for line := range rest {
			if _, err := producer.Send(ctx, line); err != nil {
				log.Fatal(err)
			}
		}
		if err := producer.Close(ctx); err != nil {
			log.Fatal(err)
		}
	}

	messages, err := lines.NewReader(holdfast.FromBeginning()).TryNext(ctx)
	if err != nil {
		log.Fatal(err)
	}
	for _, message := range messages {
		fmt.Println(string(message.Value))
	}
	// Output:
	// one
	// two
	// three
}

func ExampleConsumer() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	sales := client.Log("sales")
	if _, err := sales.Append(ctx, []byte("pizza"), []byte("salad")); err != nil {
		log.Fatal(err)
	}

	consumer, err := sales.NewConsumer(ctx, "billing")
	if err != nil {
		log.Fatal(err)
	}
	messages, err := consumer.Next(ctx)
	if err != nil {
		log.Fatal(err)
	}
	var invoices [][]byte
	for _, message := range messages {
		invoices = append(invoices, fmt.Appendf(nil, "invoice for %s", message.Value))
	}
	// The invoices and the position are stored atomically, so each sale gets exactly one invoice.
	if err := consumer.Commit(ctx, holdfast.WithAppend("invoices", invoices...)); err != nil {
		log.Fatal(err)
	}

	for message, err := range client.Log("invoices").NewReader(holdfast.FromBeginning()).Messages(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(string(message.Value))
		break
	}
	// Output: invoice for pizza
}

func ExampleLogPrefix() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	// The transfer is stored in both logs or in neither, and only if ann's log is still empty.
	if _, err := client.Txn(ctx,
		holdfast.OpLogAppend("account-ann", []byte("-5")).After(0),
		holdfast.OpLogAppend("account-bob", []byte("+5")),
	); err != nil {
		log.Fatal(err)
	}

	for message, err := range client.LogPrefix("account-").Messages(ctx, holdfast.FromBeginning()) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(message.Log, string(message.Value))
	}
	// Output:
	// account-ann -5
	// account-bob +5
}

func ExampleLog_AppendMessages() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	shipments := client.Log("shipments")
	sent := holdfast.Message{Key: []byte("order 17"), Value: []byte("sent"), Headers: []holdfast.Header{{Name: "carrier", Value: []byte("rail")}}}
	if _, err := shipments.AppendMessages(ctx, []holdfast.Message{sent}); err != nil {
		log.Fatal(err)
	}

	for message, err := range shipments.Messages(ctx, holdfast.FromLast(1)) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s: %s %s\n", message.Key, message.Value, message.Headers)
	}
	// Output: order 17: sent [{carrier rail}]
}

func ExampleClient_Lock() {
	ctx, client := context.Background(), connect()
	defer client.Close()

	lock, err := client.Lock(ctx, "printer", holdfast.MaxWait(time.Minute), holdfast.SessionTTL(time.Minute))
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)

	// The context stops the work if the lock may be lost, and the condition fences the write.
	_, err = client.Txn(lock.Context(), holdfast.Require(lock.Held()), holdfast.OpPut("printer/job", []byte("report")))
	fmt.Println(err)

	_, err = client.TryLock(ctx, "printer")
	fmt.Println(errors.Is(err, holdfast.ErrLockUnavailable))
	// Output:
	// <nil>
	// true
}

func ExampleSession_Campaign() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	session, err := client.NewSession(ctx, holdfast.SessionTTL(time.Minute))
	if err != nil {
		log.Fatal(err)
	}
	defer session.Close(ctx)

	leadership, err := session.Campaign(ctx, "scheduler", []byte("10.0.0.7:9000"))
	if err != nil {
		log.Fatal(err)
	}
	defer leadership.Resign(ctx)
	for leader, err := range client.Observe(leadership.Context(), "scheduler") {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(string(leader.Value))
		break
	}
	// Output: 10.0.0.7:9000
}
