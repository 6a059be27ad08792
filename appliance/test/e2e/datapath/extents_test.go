package datapath

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
	"lunar/internal/seeds"
)

// TestManyExtents opens, reads, writes, shares and truncates an image of 100,000 extents, in which
// written and unwritten blocks alternate.
func TestManyExtents(t *testing.T) {
	const extents, block = 100_000, 4096
	loop := scratchDevice(t, filesystem.XFS, 1<<30)
	data := pattern(block, 1)
	withPlainMount(t, loop.Path, filesystem.XFS, func(dir string) error {
		f, err := os.Create(filepath.Join(dir, "a"))
		if err != nil {
			return err
		}
		err = unix.Fallocate(int(f.Fd()), 0, 0, extents*block)
		for i := int64(0); i < extents && err == nil; i += 2 {
			_, err = f.WriteAt(data, i*block)
		}
		return errors.Join(err, f.Close())
	})
	n := start(t, loop.Path, 1)
	began := time.Now()
	im := n.open("a")
	opened := time.Since(began)
	eventually.True(t, "a loaded image", func() bool { return im.Layout().Bytes(layout.Withheld) == 0 })
	if got := im.Layout().Len(); got != extents {
		t.Fatalf("%d extents", got)
	}
	want := map[int64]byte{} // the pattern seed of each written block
	first := writeBlocks(t, im, want, 2000, extents, 2)
	if err := n.vol.Clone(ctx, "a", "b"); err != nil {
		t.Fatal(err)
	}
	shared := writeBlocks(t, im, want, 2000, extents, 3)
	t.Logf("opened in %v, 2000 writes took %v, after a snapshot %v", opened, first, shared)
	if err := n.coord.Shutdown(); err != nil {
		t.Fatal(err)
	}
	n.stopAfterPowerFailure(im)
	n = start(t, loop.Path, 2)
	im = n.open("a")
	for i := int64(0); i < extents; i += 250 {
		got := read(t, im, i*block, 250*block)
		for k := range int64(250) {
			expect := make([]byte, block)
			if seed, written := want[i+k]; written {
				expect = pattern(block, seed)
			} else if (i+k)%2 == 0 {
				expect = data
			}
			if !bytes.Equal(got[k*block:][:block], expect) {
				t.Fatalf("block %d is wrong", i+k)
			}
		}
	}
	if err := im.Close(ctx); err != nil {
		t.Fatal(err)
	}
	n.stop()
	checkFileSystem(t, loop.Path, filesystem.XFS)
}

// writeBlocks writes count scattered blocks at depth 32 and records them in want.
func writeBlocks(t *testing.T, im *volume.Image, want map[int64]byte, count int, blocks int64, seed byte) time.Duration {
	t.Helper()
	p, next := pattern(4096, seed), make(chan int64)
	var all sync.WaitGroup
	began := time.Now()
	for range 32 {
		all.Go(func() {
			for i := range next {
				if _, err := im.WriteAt(p, i*4096); err != nil {
					t.Error(err)
				}
			}
		})
	}
	rng := rand.New(rand.NewPCG(seeds.One(t), uint64(seed)))
	for range count {
		i := rng.Int64N(blocks)
		want[i] = seed
		next <- i
	}
	close(next)
	all.Wait()
	return time.Since(began)
}
