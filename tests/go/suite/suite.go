// Package suite has the helpers that the tests in clients/ and kubernetes/ share.
package suite

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// endpointsVariable has the client URLs of all members, separated by commas. `tests/go/run` sets it. It has no
// default, because the tests delete keys and change users.
const endpointsVariable = "KVD_SUITE_ENDPOINTS"

// Main runs the tests of a suite, if there is a cluster for them.
func Main(m *testing.M) {
	if os.Getenv(endpointsVariable) == "" {
		fmt.Fprintln(os.Stderr, "no "+endpointsVariable+": start these tests with tests/go/run")
		os.Exit(2)
	}
	os.Exit(m.Run())
}

// Endpoints returns the client URLs of all members.
func Endpoints() []string {
	return strings.Split(os.Getenv(endpointsVariable), ",")
}
