package install

import (
	"bytes"
	"context"
	"math/rand/v2"
	"testing"

	"lunar/internal/seeds"
)

// cachedDisk is a disk with a volatile write cache.
type cachedDisk struct {
	durable, cache []byte
	lose           int64  // a write at this offset is lost silently
	afterWrite     func() // may be nil
}

func newCachedDisk() *cachedDisk {
	return &cachedDisk{durable: sectors("oooooo"), cache: sectors("oooooo"), lose: -1}
}

// sectors returns one sector for each letter.
func sectors(letters string) (data []byte) {
	for _, letter := range []byte(letters) {
		data = append(data, bytes.Repeat([]byte{letter}, sectorSize)...)
	}
	return data
}

func (d *cachedDisk) ReadAt(p []byte, offset int64) (int, error) {
	return copy(p, d.cache[offset:]), nil
}

func (d *cachedDisk) WriteAt(p []byte, offset int64) (int, error) {
	if offset != d.lose {
		copy(d.cache[offset:], p)
	}
	if d.afterWrite != nil {
		d.afterWrite()
	}
	return len(p), nil
}

func (d *cachedDisk) flush() error {
	copy(d.durable, d.cache)
	return nil
}

func (d *cachedDisk) formatState(_ context.Context, state partition) error {
	d.WriteAt(sectors("s"), state.offset())
	return d.flush()
}

func smallPlan() *writePlan {
	return &writePlan{mbr: sectors("m"), state: partition{Start: 4}, extents: []extent{
		dataExtent(sectorSize, sectors("g")), dataExtent(2*sectorSize, sectors("rr")),
		dataExtent(5*sectorSize, sectors("g")),
	}}
}

// TestPowerCut cuts the power after each write, when any of the cached sectors may have reached the disk.
func TestPowerCut(t *testing.T) {
	complete := sectors("mgrrsg")
	for _, seed := range seeds.List(t, 30) {
		random := rand.New(rand.NewPCG(seed, 0))
		d := newCachedDisk()
		d.afterWrite = func() {
			left := bytes.Clone(d.durable)
			for at := 0; at < len(left); at += sectorSize {
				if random.IntN(2) == 0 {
					copy(left[at:at+sectorSize], d.cache[at:])
				}
			}
			if !bytes.Equal(left, sectors("oooooo")) && !bytes.HasPrefix(left, marker()) &&
				!bytes.Equal(left, complete) {
				t.Fatalf("seed %d: a power cut leaves a partly written disk without the marker", seed)
			}
		}
		check(t, smallPlan().write(t.Context(), d, func(string) {}))
		if !bytes.Equal(d.durable, complete) {
			t.Fatalf("seed %d: the finished installation is not durable", seed)
		}
	}
}

func TestLostWrite(t *testing.T) {
	for _, sector := range []int64{0, 1, 2, 5} {
		d := newCachedDisk()
		d.lose = sector * sectorSize
		wantError(t, smallPlan().write(t.Context(), d, func(string) {}), "the disk is faulty")
		if bytes.HasPrefix(d.cache, sectors("m")) {
			t.Errorf("a disk that lost sector %d is bootable", sector)
		}
	}
}

func TestMediumChangesAfterCheck(t *testing.T) {
	p := smallPlan()
	p.extents[1].source = bytes.NewReader(sectors("rx"))
	wantError(t, p.write(t.Context(), newCachedDisk(), func(string) {}), "medium is damaged")
}
