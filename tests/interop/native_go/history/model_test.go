package history

// This file has the checks: a sequential model for Porcupine, and mutual exclusion.

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"testing"

	"github.com/anishathalye/porcupine"
)

type verb int

const (
	get verb = iota
	put
	compareAndSet
	add
)

// Every key holds a number, and an absent key counts as 0.
type input struct {
	verb            verb
	key             string
	value, expected int64
}

type output struct {
	value   int64
	swapped bool
	// unknown writes return at the end of time, so they may take effect at any time or never.
	unknown bool
}

const never = math.MaxInt64

var model = porcupine.Model{
	Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
		byKey := make(map[string][]porcupine.Operation)
		for _, op := range history {
			key := op.Input.(input).key
			byKey[key] = append(byKey[key], op)
		}
		return slices.Collect(maps.Values(byKey))
	},
	Init: func() any { return int64(0) },
	Step: func(state, called, returned any) (bool, any) {
		stored, in, out := state.(int64), called.(input), returned.(output)
		switch in.verb {
		case put:
			return true, in.value
		case add:
			return out.unknown || out.value == stored+in.value, stored + in.value
		case compareAndSet:
			if stored == in.expected {
				return out.unknown || out.swapped, in.value
			}
			return out.unknown || !out.swapped, stored
		}
		return out.value == stored, stored
	},
}

// A tenure is a period in which a client was told that it held the lock.
type tenure struct {
	token       uint64
	first, last int64
}

func checkExclusion(tenures []tenure) error {
	slices.SortFunc(tenures, func(a, b tenure) int { return cmp.Compare(a.token, b.token) })
	for i := 1; i < len(tenures); i++ {
		if earlier, later := tenures[i-1], tenures[i]; earlier.token == later.token || earlier.last >= later.first {
			return fmt.Errorf("two holders: %+v and %+v", earlier, later)
		}
	}
	return nil
}

func TestChecksRejectViolations(t *testing.T) {
	op := func(at int64, in input, out output) porcupine.Operation {
		return porcupine.Operation{Input: in, Call: at, Output: out, Return: at + 1}
	}
	for name, history := range map[string][]porcupine.Operation{
		"stale read":             {op(0, input{verb: put, value: 1}, output{}), op(2, input{verb: get}, output{})},
		"write that had failed":  {op(0, input{verb: get}, output{value: 1})},
		"add that applied twice": {op(0, input{verb: add, value: 1}, output{value: 2})},
	} {
		if porcupine.CheckOperations(model, history) {
			t.Errorf("the model accepts a %s", name)
		}
	}
	if checkExclusion([]tenure{{1, 0, 5}, {2, 4, 9}}) == nil || checkExclusion([]tenure{{2, 0, 1}, {1, 4, 9}}) == nil {
		t.Error("the check accepts overlapping tenures, or a token that falls")
	}
}
