package uring_test

import (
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
		if uring.InTable(f) != uring.TableTakesFiles(e) {
			t.Error("the default file table is too small")
		}
		do(t, e, &uring.Op{Code: uring.Write, File: f, Buf: make([]byte, 4096)})
	}
}

// TestFewDescriptors opens an engine with RLIMIT_NOFILE below the size of the file table. Files beyond the
// table must work, and must leave the entries of other files alone.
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
	first := openFile(t, e, 1)
	for range few - 1 {
		register(t, e, int(os.Stdin.Fd()))
	}
	closed, err := e.Register(int(os.Stdin.Fd()))
	if err != nil {
		t.Fatal(err)
	}
	if err := closed.Close(); err != nil {
		t.Fatal(err)
	}
	files := []*uring.File{first, openFile(t, e, 1), openFile(t, e, 1)}
	for i, f := range files {
		do(t, e, &uring.Op{Code: uring.Write, File: f, Buf: []byte{byte(i + 1)}})
	}
	for i, f := range files {
		got := []byte{0}
		do(t, e, &uring.Op{Code: uring.Read, File: f, Buf: got})
		if int(got[0]) != i+1 {
			t.Errorf("file %d has the data of file %d", i+1, got[0])
		}
	}
}

// TestSibling writes and reads a file that is not registered, in place of a registered file.
func TestSibling(t *testing.T) {
	const text = "sibling"
	e := uringtest.Open(t, uring.Options{})
	disk := openFile(t, e, 4096)
	sibling, err := os.Create(t.TempDir() + "/sibling")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = sibling.Close() }()
	do(t, e, &uring.Op{Code: uring.Write, File: disk, Sibling: sibling, Buf: []byte(text), Offset: 512})
	for from, want := range map[*os.File]string{sibling: text, nil: string(make([]byte, len(text)))} {
		got := make([]byte, len(text))
		do(t, e, &uring.Op{Code: uring.Read, File: disk, Sibling: from, Buf: got, Offset: 512})
		if string(got) != want {
			t.Errorf("read %q, want %q", got, want)
		}
	}
}
