package main

import (
	"bufio"
	"bytes"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// TestTableOnTerminal checks fitting and colours on a terminal, with NO_COLOR, and in a pipe.
func TestTableOnTerminal(t *testing.T) {
	rows := func() [][]string {
		return [][]string{{"Volume1", "Redirected", "xfs", "/dev/disk/by-id/scsi-360014057f8a9b0c1d2e3f4"}}
	}
	printed := func(noColour string) string {
		master, terminal := openTerminal(t)
		defer func() { _, _ = master.Close(), terminal.Close() }()
		if err := unix.IoctlSetWinsize(int(terminal.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Col: 40, Row: 24}); err != nil {
			t.Fatal(err)
		}
		t.Setenv("NO_COLOR", noColour)
		t.Setenv("TERM", "xterm")
		c := &cli{out: terminal, err: &bytes.Buffer{}}
		if err := c.printTable("NAME STATE FILESYSTEM DEVICE", rows()); err != nil {
			t.Fatal(err)
		}
		lines := bufio.NewReader(master)
		header, _ := lines.ReadString('\n')
		row, _ := lines.ReadString('\n')
		return header + row
	}
	if got := printed(""); !strings.Contains(got, "\x1b[33mRedirected\x1b[0m") || strings.Contains(got, "/dev") {
		t.Errorf("%q", got)
	}
	if got := printed("1"); strings.Contains(got, "\x1b") || !strings.Contains(got, "Redirected") {
		t.Errorf("NO_COLOR: %q", got)
	}
	var out bytes.Buffer
	c := &cli{out: &out, err: &out}
	if err := c.printTable("NAME STATE FILESYSTEM DEVICE", rows()); err != nil || !strings.Contains(out.String(), "360014057f8a9b0c1d2e3f4") || strings.Contains(out.String(), "\x1b") {
		t.Errorf("through a pipe: %q, %v", out.String(), err)
	}
}
