// Command putdriver lets the rolling restart test put keys through etcd's Go client.
//
// It implements `connect` and `put` of the driver protocol in clients/conformance/README.md. The
// result of a put is the ID of the member that answered.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// reconnectDelay replaces gRPC's default of 1 s or more, which the test would wait for after each
// restart.
const reconnectDelay = 100 * time.Millisecond

type request struct {
	ID         int
	Do         string
	Endpoints  []string
	Timeout    float64
	Key, Value string
}

var output sync.Mutex

func main() {
	var client *clientv3.Client
	var timeout time.Duration
	for input := json.NewDecoder(os.Stdin); ; {
		var call request
		err := input.Decode(&call)
		switch {
		case errors.Is(err, io.EOF):
			return
		case err != nil:
			log.Fatal(err)
		case call.Do == "connect":
			timeout = time.Duration(call.Timeout * float64(time.Second))
			client, err = connect(call.Endpoints, timeout)
			reply(call, nil, err)
		case call.Do == "put" && client != nil:
			go put(client, call, timeout)
		default:
			log.Fatalf("unexpected operation %q", call.Do)
		}
	}
}

func connect(endpoints []string, timeout time.Duration) (*clientv3.Client, error) {
	delays := backoff.Config{BaseDelay: reconnectDelay, Multiplier: 1, MaxDelay: reconnectDelay}
	reconnect := grpc.WithConnectParams(grpc.ConnectParams{Backoff: delays, MinConnectTimeout: timeout})
	return clientv3.New(clientv3.Config{Endpoints: endpoints, DialOptions: []grpc.DialOption{reconnect}})
}

func put(client *clientv3.Client, call request, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	response, err := client.Put(ctx, call.Key, call.Value)
	if err != nil {
		reply(call, nil, err)
		return
	}
	reply(call, response.Header.MemberId, nil)
}

func reply(call request, result any, err error) {
	message := map[string]any{"id": call.ID, "result": result}
	if err != nil {
		message = map[string]any{"id": call.ID, "error": map[string]string{"message": err.Error()}}
	}
	output.Lock()
	defer output.Unlock()
	if err := json.NewEncoder(os.Stdout).Encode(message); err != nil {
		log.Fatal(err)
	}
}
