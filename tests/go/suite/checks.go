// Checks and waits that fail the test.

package suite

import (
	"testing"
	"time"
)

// WaitTimeout limits the wait for a condition or a message.
const WaitTimeout = 30 * time.Second

// Must fails the test if there is an error.
func Must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Equal fails the test if the values differ.
func Equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

// Eventually calls try until it succeeds. After WaitTimeout, the test fails with the last error.
func Eventually(t *testing.T, try func() error) {
	t.Helper()
	deadline := time.Now().Add(WaitTimeout)
	for {
		err := try()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %v: %v", WaitTimeout, err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// Next receives one value. The test fails if the channel is closed or WaitTimeout passes.
func Next[T any](t *testing.T, what string, from <-chan T) T {
	t.Helper()
	select {
	case value, ok := <-from:
		if !ok {
			t.Fatalf("%s: the channel is closed", what)
		}
		return value
	case <-time.After(WaitTimeout):
		t.Fatalf("%s: received nothing within %v", what, WaitTimeout)
		panic("unreachable")
	}
}
