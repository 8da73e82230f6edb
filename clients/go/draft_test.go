package holdfast

// This file tests drafts after errors. The conformance scenarios cover their conflicts.

import (
	"testing"

	"holdfast.invalid/holdfast/internal/wire"
)

func TestRepeatedCommitReportsTheOutcomeOfAllAttempts(t *testing.T) {
	type commit struct {
		reply     func(fakeRequest)
		committed bool
		want      error
		certainty Certainty
	}
	full, conflict := refuseWith(ErrResourceExhausted, 0), refuseWith(ErrConditionFailed, 0)
	for name, commits := range map[string][]commit{
		"not stored": {{full, false, ErrResourceExhausted, NotDone}, {conflict, false, nil, Done}},
		"stored":     {{refuseWith(ErrCompacted, 1), true, nil, Done}, {full, true, nil, Done}},
		"possibly stored": {
			{hangUp, false, ErrUnavailable, Unknown},
			{full, false, ErrResourceExhausted, Unknown},
			{conflict, false, ErrUnavailable, Unknown},
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
				draft := n.client.NewDraft()
				draft.Put("key", nil)
				for i, c := range commits {
					n.handle(wire.Transaction, c.reply)
					committed, err := draft.Commit(t.Context())
					if wantError(t, err, c.want, c.certainty); committed != c.committed {
						t.Errorf("commit %d returned %v", i, committed)
					}
				}
			})
		})
	}
}

func TestReadOrWriteDiscardsAFailedCommit(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		ctx := t.Context()
		n.handle(wire.Scan, emptyPage(7, false))
		n.handle(wire.Get, func(r fakeRequest) { r.send(wire.Got, func(e *wire.Encoder) { e.Uint64(7); e.Bool(false) }) })
		for name, c := range map[string]struct {
			use      func(*Draft)
			readOnly bool
		}{
			"get":    {func(d *Draft) { d.Get(ctx, "key") }, true},
			"range":  {func(d *Draft) { d.Range(ctx, Key("key")) }, true},
			"put":    {func(d *Draft) { d.Put("key", nil) }, false},
			"delete": {func(d *Draft) { d.Delete("key") }, false},
		} {
			n.handle(wire.Transaction, inTurn(hangUp, refuseWith(ErrConditionFailed, 0)))
			draft := n.client.NewDraft()
			draft.Put("key", nil)
			_, err := draft.Commit(ctx)
			wantError(t, err, ErrOutcomeUnknown, Unknown)
			c.use(draft)
			if committed, err := draft.Commit(ctx); committed != c.readOnly || err != nil {
				t.Errorf("after a %s, the commit returned %v, %v", name, committed, err)
			}
		}
	})
}

func TestAppendWithAnUnknownOutcomeIsNotCommittedAgain(t *testing.T) {
	withFakeNode(t, Config{}, func(t *testing.T, n *fakeNode) {
		n.handle(wire.Transaction, hangUp)
		draft := n.client.NewDraft()
		draft.LogAppend(OpLogAppend("log", nil))
		for range 2 {
			_, err := draft.Commit(t.Context())
			wantError(t, err, ErrUnavailable, Unknown)
		}
		if sent := n.count(wire.Transaction); sent != 1 {
			t.Errorf("the transaction was sent %d times", sent)
		}
	})
}

func TestDraftKeepsItsOwnCopyOfAValue(t *testing.T) {
	draft, value := KV{}.NewDraft(), []byte("a")
	draft.Put("key", value)
	for range 2 {
		value[0] = 'b'
		if value, _, _ = draft.Get(t.Context(), "key"); string(value) != "a" {
			t.Errorf("got %q", value)
		}
	}
}
