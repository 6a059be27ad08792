package main

import (
	"fmt"
	"io"
	"os"
	"strings"
)

// printHugePages shows how much of each target's memory is in huge pages, which the kernel does not guarantee.
func printHugePages(w io.Writer, targets []*Target) error {
	var sizes []string
	for _, t := range targets {
		if t.member != nil { // both sides are the same program
			return nil
		}
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", t.Export.Target.PID()))
		if err != nil {
			return err
		}
		_, rest, _ := strings.Cut(string(text), "AnonHugePages:")
		var kib int
		if _, err := fmt.Sscan(rest, &kib); err != nil {
			return fmt.Errorf("huge pages of %s: %w", t.Name, err)
		}
		if kib == 0 {
			fmt.Fprintf(w, "Warning: %s has no huge pages, which slows its large transfers.\n", t.Name)
		}
		sizes = append(sizes, fmt.Sprintf("%s %d", t.Name, kib>>10))
	}
	fmt.Fprintf(w, "MiB in huge pages: %s\n", strings.Join(sizes, ", "))
	return nil
}
