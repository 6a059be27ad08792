package help

import (
	"testing"
)

func TestWrap(t *testing.T) {
	const text = "one two three four\nfive\n\n  kept as it is, however long that is\nsix"
	want := "  one two\n  three four\n  five\n\n  kept as it is, however long that is\n  six"
	if got := wrap(text, 2, 13); got != want {
		t.Errorf("%q, want %q", got, want)
	}
	if got := wrap("a-word-that-is-too-long b", 0, 5); got != "a-word-that-is-too-long\nb" {
		t.Errorf("%q", got)
	}
}
