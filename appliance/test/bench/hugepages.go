package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
)

// compilePreload builds preload/hugepages.c and returns the environment variable that loads the library.
func (f *targetSet) compilePreload(ctx context.Context) (string, error) {
	library := f.lab.Path("hugepages.so")
	err := compile(ctx, filepath.Join(f.source, "preload", "hugepages.c"), library, "-shared", "-fPIC")
	return "LD_PRELOAD=" + library, err
}

// printHugePages shows how much of each target's memory is in huge pages, which the kernel does not guarantee.
func printHugePages(w io.Writer, targets []Target) error {
	var sizes []string
	for _, t := range targets {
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
	fmt.Fprintf(w, "MiB in huge pages: %s\n\n", strings.Join(sizes, ", "))
	return nil
}
