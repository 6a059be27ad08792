package program

import (
	"fmt"
	"testing"
	"time"
)

func TestFailureMessages(t *testing.T) {
	const script = `echo out; printf 'cannot\nconnect\n' >&2; exit 8`
	out, err := Runner{}.Output(t.Context(), "sh", "-c", script)
	if string(out) != "out\n" || ExitStatus(err) != 8 || fmt.Sprint(err) != "sh: exit status 8: cannot connect" {
		t.Errorf("Output: %q, %v", out, err)
	}
	err = Runner{MaxMessage: 7}.Run(t.Context(), "sh", "-c", script)
	if ExitStatus(err) != 8 || fmt.Sprint(err) != "exit status 8: out\ncan" {
		t.Errorf("Run: %v", err)
	}
	_, err = Runner{Timeout: time.Millisecond}.Output(t.Context(), "sleep", "60")
	if fmt.Sprint(err) != "sleep did not finish: context deadline exceeded" {
		t.Errorf("after the timeout: %v", err)
	}
}
