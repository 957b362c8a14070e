// Command porcupine checks that the register histories from `kvjepsen history --edn` are linearizable. It
// uses the published checker https://github.com/anishathalye/porcupine. The histories contain no revisions,
// so the result does not depend on them.
//
//	porcupine FILE...
//
// The exit code is 0 if all histories are linearizable, 1 if one is not, and 2 after an error or a timeout.
package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
	"olympos.io/encoding/edn"
)

// checkTimeout limits the check of one register. A timeout is an error.
const checkTimeout = time.Minute

// event is the invocation or the completion of a call.
type event struct {
	Process int         `edn:"process"`
	Type    edn.Keyword `edn:"type"`
	F       edn.Keyword `edn:"f"`
	Value   any         `edn:"value"`
	Time    int64       `edn:"time"`
}

// call is an operation that took effect, or may have.
type call struct {
	f      edn.Keyword
	values []int64
	// isIndeterminate is true if the outcome is unknown (:info in Jepsen).
	isIndeterminate bool
}

var register = porcupine.Model{
	Init: func() any { return int64(0) },
	Step: func(state, input, _ any) (bool, any) {
		call, current := input.(call), state.(int64)
		switch call.f {
		case "read":
			return current == call.values[0], current
		case "write":
			return true, call.values[0]
		default:
			if current == call.values[0] {
				return true, call.values[1]
			}
			return call.isIndeterminate, current
		}
	},
}

func main() {
	if len(os.Args) < 2 {
		fail(errors.New("usage: porcupine FILE..."))
	}
	violations, calls := 0, 0
	for _, path := range os.Args[1:] {
		history, err := readHistory(path)
		if err != nil {
			fail(fmt.Errorf("%s: %w", path, err))
		}
		calls += len(history)
		switch porcupine.CheckOperationsTimeout(register, history, checkTimeout) {
		case porcupine.Illegal:
			fmt.Println(path, "is not linearizable")
			violations++
		case porcupine.Unknown:
			fail(fmt.Errorf("%s: no verdict within %v", path, checkTimeout))
		}
	}
	fmt.Printf("%d registers, %d calls, %d registers not linearizable\n", len(os.Args)-1, calls, violations)
	if violations > 0 {
		os.Exit(1)
	}
}

func fail(err error) {
	fmt.Fprintln(os.Stderr, "porcupine:", err)
	os.Exit(2)
}

func readHistory(path string) ([]porcupine.Operation, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return parseHistory(file)
}

// parseHistory returns the calls that took effect, or may have. A history without such a call is an error.
func parseHistory(reader io.Reader) ([]porcupine.Operation, error) {
	var history []porcupine.Operation
	pending := map[int]event{}
	complete := func(completion event) error {
		invocation, ok := pending[completion.Process]
		if !ok {
			return fmt.Errorf("process %d has a completion without an invocation", completion.Process)
		}
		delete(pending, completion.Process)
		// A failed call had no effect, and an indeterminate read has no value to check.
		if completion.Type == "fail" || completion.Type == "info" && completion.F == "read" {
			return nil
		}
		values, err := parseValues(completion.Value)
		if err != nil {
			return err
		}
		call := call{f: completion.F, values: values, isIndeterminate: completion.Type == "info"}
		end := completion.Time
		if call.isIndeterminate {
			end = math.MaxInt64
		}
		history = append(history, porcupine.Operation{
			ClientId: completion.Process, Input: call, Call: invocation.Time, Return: end,
		})
		return nil
	}
	for decoder := edn.NewDecoder(reader); ; {
		var event event
		if err := decoder.Decode(&event); err == io.EOF {
			break
		} else if err != nil {
			return nil, err
		}
		if event.Type != "invoke" {
			if err := complete(event); err != nil {
				return nil, err
			}
			continue
		}
		if _, ok := pending[event.Process]; ok {
			return nil, fmt.Errorf("process %d has two invocations without a completion between them", event.Process)
		}
		pending[event.Process] = event
	}
	// A call without a completion is indeterminate.
	for _, process := range slices.Sorted(maps.Keys(pending)) {
		completion := pending[process]
		completion.Type = "info"
		if err := complete(completion); err != nil {
			return nil, err
		}
	}
	if len(history) == 0 {
		return nil, errors.New("the history has no call to check")
	}
	return history, nil
}

// parseValues returns the number of a read or a write, or the two numbers of a compare-and-set.
func parseValues(value any) ([]int64, error) {
	switch value := value.(type) {
	case int64:
		return []int64{value}, nil
	case []any:
		var all []int64
		for _, item := range value {
			number, ok := item.(int64)
			if !ok {
				return nil, fmt.Errorf("%v is not a number", item)
			}
			all = append(all, number)
		}
		return all, nil
	default:
		return nil, fmt.Errorf("%v is not a register value", value)
	}
}
