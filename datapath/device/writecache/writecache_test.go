package writecache_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"lunar/datapath/device/writecache"
	"lunar/internal/seeds"
)

const sector = 512

// disk is a cached medium, beside the contents that each of its blocks has had since the last flush.
type disk struct {
	*writecache.Cache
	t       *testing.T
	config  writecache.Config
	medium  writecache.Memory
	history map[int64][]string
}

func newDisk(t *testing.T, config writecache.Config) *disk {
	medium := make(writecache.Memory, config.Size)
	return &disk{writecache.New(medium, config), t, config, medium, map[int64][]string{}}
}

func (d *disk) block(offset int64) string {
	return string(d.medium[offset:min(offset+d.config.Atomic, d.config.Size)])
}

func (d *disk) write(offset, length int64, value byte) {
	d.t.Helper()
	for at := offset - offset%d.config.Atomic; at < offset+length; at += d.config.Atomic {
		d.history[at] = append(d.history[at], d.block(at))
	}
	if err := d.Record(offset, length); err != nil {
		d.t.Fatal(err)
	}
	copy(d.medium[offset:], bytes.Repeat([]byte{value}, int(length)))
}

// cut demands that each block has a content from its history or keeps its last, and that the loss is counted.
func (d *disk) cut(cutPower func(uint64) (writecache.Loss, error), seed uint64) writecache.Loss {
	d.t.Helper()
	last := map[int64]string{}
	for at := int64(0); at < d.config.Size; at += d.config.Atomic {
		last[at] = d.block(at)
	}
	loss, err := cutPower(seed)
	if err != nil {
		d.t.Fatal(err)
	}
	var changed int64
	for at, was := range last {
		now := d.block(at)
		if now == was {
			continue
		}
		changed += int64(len(now))
		if !slices.Contains(d.history[at], now) {
			d.t.Fatalf("the block at %d has a content that it has not had since the last flush", at)
		}
	}
	if changed != loss.Bytes || (loss.Writes == 0) != (changed == 0) || d.Unflushed() != 0 {
		d.t.Fatalf("%d bytes have changed, the loss is %v, and %d bytes are unflushed", changed, loss, d.Unflushed())
	}
	clear(d.history)
	return loss
}

func TestSimulation(t *testing.T) {
	for _, seed := range seeds.List(t, 50) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			const sectors = 67 // the last block of 4 KiB is short
			d := newDisk(t, writecache.Config{
				Size: sectors * sector, Atomic: []int64{sector, 4096}[rng.IntN(2)], Capacity: 8192 << rng.IntN(6),
			})
			for value := range byte(255) {
				first := rng.Int64N(sectors)
				d.write(first*sector, (1+rng.Int64N(sectors-first))*sector, value+1)
				if d.Unflushed() > d.config.Capacity {
					t.Fatalf("the cache holds %d of %d bytes", d.Unflushed(), d.config.Capacity)
				}
				switch dirty := d.Unflushed() > 0; rng.IntN(12) {
				case 0:
					d.Flush()
					clear(d.history)
				case 1:
					d.cut(d.CutPower, rng.Uint64())
				case 2:
					if loss := d.cut(d.CutPowerWithLoss, rng.Uint64()); dirty != (loss.Writes > 0) {
						t.Fatalf("the cache was dirty: %t, and has lost %v", dirty, loss)
					}
				}
			}
		})
	}
}

// Two sectors are written together twice. A power cut can leave any pair of their three contents, unless it must not
// tear them.
func TestEveryOutcomeOccurs(t *testing.T) {
	for atomic, want := range map[int64]int{sector: 9, 2 * sector: 3} {
		outcomes := map[[2]byte]bool{}
		for _, seed := range seeds.Fixed(500) {
			d := newDisk(t, writecache.Config{Size: 2 * sector, Atomic: atomic, Capacity: 4 * sector})
			d.write(0, 2*sector, 1)
			d.write(0, 2*sector, 2)
			loss := d.cut(d.CutPower, seed)
			outcome := [2]byte{d.medium[0], d.medium[sector]}
			if lost := 2 - int(min(outcome[0], outcome[1])); loss.Writes != lost {
				t.Fatalf("the outcome %v has lost %d writes, not %v", outcome, lost, loss)
			}
			outcomes[outcome] = true
		}
		if len(outcomes) != want {
			t.Errorf("blocks of %d bytes have the outcomes %v, want %d", atomic, outcomes, want)
		}
	}
}

func TestFullCacheMakesTheOldestChangeDurable(t *testing.T) {
	for _, seed := range seeds.Fixed(50) {
		d := newDisk(t, writecache.Config{Size: 3 * sector, Atomic: sector, Capacity: 2 * sector})
		for i := range int64(3) {
			d.write(i*sector, sector, 1)
		}
		if loss := d.cut(d.CutPowerWithLoss, seed); d.medium[0] != 1 || loss.Writes == 0 {
			t.Fatalf("seed %d: the first sector holds %d after the loss of %v", seed, d.medium[0], loss)
		}
	}
}

func TestChangeOutsideTheMedium(t *testing.T) {
	d := newDisk(t, writecache.Config{Size: sector, Atomic: sector, Capacity: sector})
	for _, r := range [][2]int64{{-sector, sector}, {0, 2 * sector}, {sector, sector}, {0, -1}} {
		if d.Record(r[0], r[1]) == nil {
			t.Errorf("%d bytes at %d are accepted", r[1], r[0])
		}
	}
}
