// Command conformance is the Go client's driver for the scenarios in clients/conformance, whose
// README specifies the line protocol.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"holdfast.invalid/holdfast"
)

// A request has the fields of all operations.
type request struct {
	ID          int
	Do, On, As  string
	CancelAfter *seconds `json:"cancel_after"`

	Endpoints []string
	Timeout   seconds
	Linger    seconds
	CACert    string
	ReadFrom  string `json:"read_from"`

	User, Password string
	PasswordFile   string `json:"password_file"`
	TokenFile      string `json:"token_file"`

	Key, Name, Lock string
	Prefix, Value   *string
	Keys, Names     []string
	Expected        any
	Amount          int64
	Above           *int64
	StartingAt      *string `json:"starting_at"`
	Revision, Token uint64
	After           *uint64
	TTL, Seconds    seconds
	Wait            *seconds
	Limit           int
	Times           *int

	Ephemeral, Stale, Shared bool
	Operations, Then, Else   []request
	// Calls is a list for a pipeline, and a number for a burst.
	Calls json.RawMessage

	Log, Source      string
	Values           values
	Before, Position *uint64
	UntilMs          *int64 `json:"until_ms"`
	Bytes            *uint64
	AgeMs            *int64 `json:"age_ms"`
	MessagesMax      int    `json:"messages_max"`
	From, To         start
	Require          *request
	Appends          []request
}

type seconds float64

func (s seconds) duration() time.Duration { return time.Duration(float64(s) * float64(time.Second)) }

// driver has the handles, such as clients, sessions and locks, by name.
type driver struct{ handles sync.Map }

func main() {
	var (
		d        driver
		outputMu sync.Mutex
	)
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var r request
		if err := input.Decode(&r); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		go func() {
			reply := outcome(d.answer(r))
			reply["id"] = r.ID
			outputMu.Lock()
			defer outputMu.Unlock()
			if err := output.Encode(reply); err != nil {
				log.Fatal(err)
			}
		}()
	}
}

func (d *driver) answer(r request) (any, error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if r.CancelAfter != nil {
		time.AfterFunc(r.CancelAfter.duration(), cancel)
	}
	result, err := d.execute(ctx, r)
	if errors.Is(err, context.Canceled) {
		return "cancelled", nil
	}
	return result, err
}

func outcome(result any, err error) map[string]any {
	failure, ok := errors.AsType[*holdfast.Error](err)
	switch {
	case err == nil:
		return map[string]any{"result": result}
	case !ok:
		return map[string]any{"crash": err.Error()}
	}
	var lastPosition any
	if position, ok := holdfast.LastPositionOf(err); ok {
		lastPosition = position
	}
	return map[string]any{"error": map[string]any{
		"last_position": lastPosition,
		"code":          failure.Code.Error(),
		"certainty":     strings.ReplaceAll(failure.Certainty.String(), " ", "_"),
		"message":       failure.Error(),
	}}
}

func (d *driver) execute(ctx context.Context, r request) (any, error) {
	switch r.Do {
	case "ping":
		return []string{"cancel_after"}, nil
	case "connect":
		return nil, d.connect(r)
	}
	handle, _ := d.handles.Load(r.On)
	switch on := handle.(type) {
	case *holdfast.Client:
		return d.onClient(ctx, on, r)
	case *holdfast.Session:
		return d.onSession(ctx, on, r)
	case *holdfast.Lock:
		return onLock(ctx, on, r)
	case *holdfast.Leadership:
		return nil, onLeadership(ctx, on, r)
	case *holdfast.Draft:
		return onDraft(ctx, on, r)
	case *holdfast.Watcher:
		return onWatcher(ctx, on, r)
	case holdfast.Log:
		return d.onLog(ctx, on, r)
	case holdfast.LogPrefix:
		return d.onSource(ctx, on, r)
	case *producer:
		return on.execute(ctx, r)
	case *holdfast.LogReader:
		return onReader(ctx, on, r)
	case *holdfast.Consumer:
		return onConsumer(ctx, on, r)
	}
	return nil, fmt.Errorf("no handle is named %q", r.On)
}

func (d *driver) connect(r request) (err error) {
	config := holdfast.Config{Endpoints: r.Endpoints, Timeout: r.Timeout.duration(), ReadFromEndpoints: r.ReadFrom == "endpoints"}
	config.User, config.Password, config.PasswordFile, config.TokenFile = r.User, r.Password, r.PasswordFile, r.TokenFile
	if r.CACert != "" {
		if config.TLS, err = holdfast.LoadTLS(r.CACert, "", ""); err != nil {
			return err
		}
	}
	client, err := holdfast.New(config)
	return d.keep(r, client, err)
}

// keep stores the handle that an operation has created.
func (d *driver) keep(r request, handle any, err error) error {
	if err == nil {
		d.handles.Store(r.As, handle)
	}
	return err
}

func unsupported(r request) error { return fmt.Errorf("%s does not support %q", r.On, r.Do) }
