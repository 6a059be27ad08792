package dnsname

import (
	"strings"
	"testing"
)

func TestValid(t *testing.T) {
	for name, want := range map[string]bool{
		"array": true, "3par.Example.org.": true, strings.Repeat("a.", 126) + "a": true,
		"": false, "192.0.2.256": false, "a..b": false, "-a": false, "a\n": false,
		strings.Repeat("a", 64): false, strings.Repeat("a.", 126) + "ab": false,
	} {
		if Valid(name) != want {
			t.Errorf("%q: want %v", name, want)
		}
	}
}
