// Checks with Porcupine that the operations on each object are linearizable.
//
// It reads a JSON list of operations from standard input, and prints one line for each object that fails.
// The argument is a directory, which receives Porcupine's visualization of those objects.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/anishathalye/porcupine"
)

// operation mirrors Operation in history.py. Times are in seconds.
type operation struct {
	Key, Verb, Outcome, Value, Server string
	Expected, Version                 int64
	Start, End                        float64
}

type state struct {
	exists bool
	value  string
	// After a write with an unknown outcome, version is only a lower bound until a read returns it.
	version int64
	exact   bool
	// Every response has been accounted for, so the remaining writes were never applied.
	finished bool
}

// outcome returns the response that a correct server gives to a write in this state.
func outcome(s state, op operation) string {
	switch {
	case op.Verb == "create" && s.exists:
		return "conflict"
	case op.Verb == "create":
		return "ok"
	case !s.exists:
		return "not-found"
	case !s.exact || s.version != op.Expected: // Clients only expect versions that they have read.
		return "conflict"
	}
	return "ok"
}

func read(s state, op operation) (bool, state) {
	if op.Outcome == "not-found" {
		return !s.exists, s
	}
	versionMatches := (s.exact && op.Version == s.version) || (!s.exact && op.Version > s.version)
	s.version, s.exact = op.Version, true
	return s.exists && s.value == op.Value && versionMatches, s
}

func step(s state, op operation) (bool, state) {
	switch {
	case op.Verb == "finish" || s.finished:
		return true, state{finished: true}
	case op.Verb == "get":
		return read(s, op)
	case op.Outcome == "unknown":
		// One that has no effect is placed after "finish", which keeps the search small.
		return outcome(s, op) == "ok", state{exists: op.Verb != "delete", value: op.Value, version: s.version}
	case op.Outcome != outcome(s, op):
		return false, s
	case op.Outcome != "ok":
		return true, s
	case op.Verb == "delete":
		return true, state{version: s.version}
	}
	return op.Version > s.version, state{exists: true, value: op.Value, version: op.Version, exact: true}
}

var model = porcupine.Model{
	Init: func() any { return state{} },
	Step: func(s, op, _ any) (bool, any) { return step(s.(state), op.(operation)) },
	DescribeOperation: func(input, _ any) string {
		op := input.(operation)
		return fmt.Sprintf("%s %q if %d on %s: %s %d", op.Verb, op.Value, op.Expected, op.Server, op.Outcome, op.Version)
	},
}

func main() {
	var operations []operation
	if err := json.NewDecoder(os.Stdin).Decode(&operations); err != nil {
		log.Fatal(err)
	}
	histories := map[string][]porcupine.Operation{}
	for _, op := range operations {
		entry := porcupine.Operation{Input: op, Call: int64(op.Start * 1e6), Return: int64(op.End * 1e6)}
		if op.Outcome == "unknown" {
			entry.Return = math.MaxInt64
		}
		entry.ClientId = len(histories[op.Key]) % 16 // Only spreads the visualization over rows.
		histories[op.Key] = append(histories[op.Key], entry)
	}
	finish := porcupine.Operation{Input: operation{Verb: "finish"}, Call: math.MaxInt64 - 1, Return: math.MaxInt64}
	for key, history := range histories {
		result, info := porcupine.CheckOperationsVerbose(model, append(history, finish), 5*time.Minute)
		if result == porcupine.Ok {
			continue
		}
		page := filepath.Join(os.Args[1], key+".html")
		if err := porcupine.VisualizePath(model, info, page); err != nil {
			log.Fatal(err)
		}
		fmt.Printf("the history of %s is not linearizable (Porcupine: %s); see %s\n", key, result, page)
	}
}
