package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
)

const (
	testBlock  = 4096
	testBlocks = 3000 // no power of two
)

// serveFile compiles the client and starts floor/floor.c on a new file at path, all of it a hole.
func serveFile(t *testing.T) (ctx context.Context, client, path string, export *lab.Export) {
	t.Helper()
	if _, err := os.Stat("/usr/include/iscsi/iscsi.h"); err != nil {
		t.Skip("libiscsi-dev is not installed: appliance/test/packages.sh bench")
	}
	if os.Geteuid() != 0 {
		t.Skip("a lab needs root")
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	l, err := lab.Open(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})
	client, path = l.Path("client"), l.Path("disk")
	if err := compile(ctx, "client/client.c", client, "-liscsi"); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(path, testBlocks*testBlock); err != nil {
		t.Fatal(err)
	}
	f := targetSet{lab: l, source: "."}
	if export, err = f.startFloorOn(ctx, "floor", "pread", path); err != nil {
		t.Fatal(err)
	}
	return ctx, client, path, export
}

// The client's order "once" takes each block of its part once, and no other block.
func TestClientTakesEachBlockOnce(t *testing.T) {
	const from, count = 700, 1500
	ctx, client, path, export := serveFile(t)
	once := []string{
		client, export.URLs[0], "write", "once", strconv.Itoa(testBlock), "1", "1", "0", "1",
		strconv.Itoa(from * testBlock), strconv.Itoa(count * testBlock),
	}
	out, err := lab.Run(ctx, once...)
	if err != nil {
		t.Fatal(err)
	}
	if s, err := parseClient(out); err != nil || s.Completed != count {
		t.Errorf("%v commands, %v, want %d", s.Completed, err, count)
	}
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for i := range testBlocks {
		want := uint64(0)
		if i >= from && i < from+count {
			want = uint64(i * testBlock / 512)
		}
		if lba := binary.NativeEndian.Uint64(content[i*testBlock:]); lba != want {
			t.Fatalf("block %d was written as that of sector %d, want %d", i, lba, want)
		}
	}
	once[7] = "60" // seconds: more than there are blocks for
	if _, err := lab.Run(ctx, once...); err == nil {
		t.Error("the client went on when no block was left")
	}
}

// A load of first writes must not return to a unit that it has filled, even if it has time left.
func TestStrideTakesEachUnitOnce(t *testing.T) {
	const blocksPerUnit = allocationUnit / testBlock
	ctx, _, path, export := serveFile(t)
	batch := path + "-batch"
	if err := compile(ctx, "client/batch.c", batch); err != nil {
		t.Fatal(err)
	}
	s, err := runClient(ctx, batch, export.URLs[0], scattered(testBlock, 1).writes(), 600)
	if err != nil || s.Completed != testBlocks/blocksPerUnit {
		t.Fatalf("%v commands, %v, want %d", s.Completed, err, testBlocks/blocksPerUnit)
	}
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for i := range testBlocks {
		want := i%blocksPerUnit == 0 && i+blocksPerUnit <= testBlocks
		if written := content[(i+1)*testBlock-1] != 0; written != want {
			t.Fatalf("block %d: written is %t, want %t", i, written, want)
		}
	}
}

func TestPollingTargetRunsOnlyWhileItIsMeasured(t *testing.T) {
	ctx, client, _, export := serveFile(t)
	// The kernel stops a process some time after the signal.
	is := func(stopped bool) error {
		return lab.Poll(time.Second, func() error {
			stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", export.Target.PID()))
			if err == nil && strings.Contains(string(stat), ") T ") != stopped {
				err = fmt.Errorf("stopped: %t, want %t: %s", !stopped, stopped, stat)
			}
			return err
		})
	}
	target := Target{Name: "floor", Export: export, Polls: true}
	if err := target.pause(); err != nil {
		t.Fatal(err)
	}
	load := Workload{Random: true, Block: testBlock, Depth: 1, Connections: 1}
	s, err := target.measure(ctx, client, load, 1) // a starved target may miss a shorter time
	if err != nil || s.IOPS == 0 {
		t.Errorf("%v IOPS, %v", s.IOPS, err)
	}
	if err := is(true); err != nil {
		t.Error("after the measurement:", err)
	}
	if err := target.resume(); err != nil {
		t.Fatal(err)
	}
	if err := is(false); err != nil {
		t.Error("when it was to go on:", err)
	}
}
