// Package limittest checks that a limit can be reached, and that one more is refused with a clear message.
package limittest

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// Long skips a test that takes too long for `make test`. The suite finds its tests by this call.
func Long(t testing.TB) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=scale runs it")
	}
}

// Max checks that try refuses limit+1 with an error that contains message, and then accepts limit.
func Max[N ~int | ~int64](t testing.TB, limit N, message string, try func(N) error) {
	t.Helper()
	Refused(t, try(limit+1), message)
	accepted(t, try(limit), limit)
}

// Min is Max for a lower limit.
func Min[N ~int | ~int64](t testing.TB, limit N, message string, try func(N) error) {
	t.Helper()
	Refused(t, try(limit-1), message)
	accepted(t, try(limit), limit)
}

// Fill checks that add accepts the indexes 0 to count-1, and refuses the next with an error that contains message.
func Fill(t testing.TB, count int, message string, add func(index int) error) {
	t.Helper()
	for i := range count {
		if err := add(i); err != nil {
			t.Fatalf("item %d of %d is refused: %.1000v", i+1, count, err)
		}
	}
	Refused(t, add(count), message)
}

// Refused checks that err contains message.
func Refused(t testing.TB, err error, message string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), message) {
		t.Errorf("beyond the limit: got %.1000v, want an error with %q", err, message)
	}
}

func accepted(t testing.TB, err error, limit any) {
	t.Helper()
	if err != nil {
		t.Errorf("%v is refused: %.1000v", limit, err)
	}
}

// Name returns prefix followed by index, which is padded with zeros so that the name has length bytes.
func Name(prefix string, index, length int) string {
	return fmt.Sprintf("%s%0*d", prefix, length-len(prefix), index)
}

// Names returns the first count results of Name, which are sorted.
func Names(prefix string, count, length int) []string {
	names := make([]string, count)
	for i := range names {
		names[i] = Name(prefix, i, length)
	}
	return names
}
