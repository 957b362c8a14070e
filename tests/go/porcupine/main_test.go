package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/anishathalye/porcupine"
)

// render returns a history in EDN. Each event is written as `process type f value`.
func render(events ...string) string {
	var text strings.Builder
	for time, event := range events {
		fields := strings.SplitN(event, " ", 4)
		fmt.Fprintf(&text, "{:process %s, :type :%s, :f :%s, :value %s, :time %d}\n",
			fields[0], fields[1], fields[2], fields[3], time)
	}
	return text.String()
}

func TestCallWithoutCompletionIsIndeterminate(t *testing.T) {
	for _, test := range []struct {
		name           string
		history        string
		isLinearizable bool
	}{
		{"applied write", render("0 invoke write 1", "1 invoke read nil", "1 ok read 1"), true},
		{"lost write", render("0 invoke write 1", "1 invoke read nil", "1 ok read 0"), true},
		{"applied cas", render("0 invoke cas [0 1]", "1 invoke read nil", "1 ok read 1"), true},
		{"read", render("0 invoke read nil", "1 invoke read nil", "1 ok read 0"), true},
		{"write after its read", render("1 invoke read nil", "1 ok read 1", "0 invoke write 1"), false},
	} {
		history, err := parseHistory(strings.NewReader(test.history))
		if err != nil {
			t.Errorf("%s: %v", test.name, err)
		} else if got := porcupine.CheckOperations(register, history); got != test.isLinearizable {
			t.Errorf("%s: linearizable is %v, want %v", test.name, got, test.isLinearizable)
		}
	}
}

func TestInvalidHistoriesAreRefused(t *testing.T) {
	for name, history := range map[string]string{
		"empty":             "",
		"only failed calls": render("0 invoke write 1", "0 fail write 1"),
		"no invocation":     render("0 ok write 1"),
		"two invocations":   render("0 invoke write 1", "0 invoke write 2", "0 ok write 2"),
		"truncated event":   render("0 invoke write 1", "0 ok write 1") + "{:process 0, :type",
	} {
		if _, err := parseHistory(strings.NewReader(history)); err == nil {
			t.Errorf("%s: the history was accepted", name)
		}
	}
}
