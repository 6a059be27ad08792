package uring_test

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
)

// manyImages is the number of open files on a node that exports many images.
const manyImages = 5000

// TestManyFiles registers manyImages files with a default engine and uses the first and the last.
func TestManyFiles(t *testing.T) {
	e := uringtest.Open(t, uring.Options{})
	disk := openFile(t, e, 4096)
	src, err := os.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = src.Close() }()
	for range manyImages - 2 {
		register(t, e, int(src.Fd()))
	}
	last := openFile(t, e, 4096)
	for _, f := range []*uring.File{disk, last} {
		do(t, e, &uring.Op{Code: uring.Write, File: f, Buf: make([]byte, 4096)})
	}
}

// TestFewDescriptors opens an engine with RLIMIT_NOFILE below the size of the file table.
func TestFewDescriptors(t *testing.T) {
	const few = 200
	var was unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &was); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: few, Max: was.Max}); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &was); err != nil {
			t.Error(err)
		}
	}()
	e := uringtest.Open(t, uring.Options{})
	for range few {
		register(t, e, int(os.Stdin.Fd()))
	}
	f, err := e.Register(int(os.Stdin.Fd()))
	if !errors.Is(err, uring.ErrQueueFull) || !errors.Is(err, unix.ENFILE) || e.RefusedFiles() != 1 {
		t.Errorf("file %d of %d: %v, %v", few+1, few, f, err)
	}
}
