package load

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"sync"
	"sync/atomic"
)

// BlockWriter owns a range of the LUN and tracks what was acknowledged there. It writes through one
// disk, and verifies through that and another.
type BlockWriter struct {
	ID           uint32
	Acknowledged atomic.Int64 // writes; may be read during Run

	kind     OperationKind
	disk     *Disk
	other    *Disk
	record   *LatencyLog
	base     int64    // bytes
	versions []uint64 // by block: the last acknowledged; 0 is nothing yet
	random   *rand.Rand

	mu sync.Mutex // held while versions changes, and by other goroutines that read it
}

// NewBlockWriter returns a writer that owns blocks of Block bytes from base. Its commands are
// recorded as kind unless their path is lost.
func NewBlockWriter(r *LatencyLog, id uint32, kind OperationKind, home, other *Disk, base int64, blocks int) *BlockWriter {
	return &BlockWriter{ID: id, kind: kind, disk: home, other: other, record: r, base: base,
		versions: make([]uint64, blocks), random: rand.New(rand.NewPCG(uint64(id), 1))}
}

// Run writes and reads until stop is closed or an error occurs, which it records.
func (w *BlockWriter) Run(ctx context.Context, stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		default:
		}
		if err := w.step(ctx); err != nil {
			if ctx.Err() == nil {
				w.record.Fail(fmt.Errorf("writer %d: %w", w.ID, err))
			}
			return
		}
	}
}

func (w *BlockWriter) step(ctx context.Context) error {
	block := w.random.IntN(len(w.versions))
	switch n := w.random.IntN(10); {
	case n < 6:
		return w.write(ctx, block)
	case n < 8:
		return w.check(ctx, w.disk, block)
	default:
		return w.check(ctx, w.other, block)
	}
}

func (w *BlockWriter) write(ctx context.Context, block int) error {
	next := w.versions[block] + 1
	cdb := Write(w.offset(block), Block, w.random.IntN(4) == 0)
	if _, err := w.disk.Do(ctx, w.kind, cdb, w.content(block, next), 0); err != nil {
		return err
	}
	w.mu.Lock()
	w.versions[block] = next
	w.mu.Unlock()
	w.Acknowledged.Add(1)
	if w.kind == Direct {
		w.record.addOverwrite(w.disk.CurrentNode())
	}
	return nil
}

func (w *BlockWriter) check(ctx context.Context, d *Disk, block int) error {
	return w.checkBy(ctx, d, Read(w.offset(block), Block), block)
}

func (w *BlockWriter) checkBy(ctx context.Context, d *Disk, cdb []byte, block int) error {
	data, err := d.Do(ctx, w.kind, cdb, nil, Block)
	if err != nil {
		return err
	}
	return w.compare(d.CurrentNode(), block, data)
}

// compare compares what was read with what was acknowledged last.
func (w *BlockWriter) compare(path string, block int, data []byte) error {
	if want := w.content(block, w.versions[block]); !bytes.Equal(data, want) {
		return fmt.Errorf("LOST or torn: block %d (byte %d) through %s reads as %s, acknowledged was version %d",
			block, w.offset(block), path, describe(data), w.versions[block])
	}
	return nil
}

// Verify reads every block through a disk. It bypasses the node's read cache, whose copy could hide a lost write.
func (w *BlockWriter) Verify(ctx context.Context, d *Disk) error {
	for block, version := range w.versions {
		if version == 0 {
			continue
		}
		if err := w.checkBy(ctx, d, ReadFUA(w.offset(block), Block), block); err != nil {
			return fmt.Errorf("writer %d: %w", w.ID, err)
		}
	}
	return nil
}

func (w *BlockWriter) offset(block int) int64 { return w.base + int64(block)*Block }

const header = 28

// content returns a version of a block. Each sector holds its owner, position and a checksum.
func (w *BlockWriter) content(block int, version uint64) []byte {
	data := make([]byte, Block)
	if version == 0 {
		return data
	}
	for at := 0; at < Block; at += Sector {
		s := data[at : at+Sector]
		copy(s, "LUNR")
		binary.LittleEndian.PutUint32(s[4:], w.ID)
		binary.LittleEndian.PutUint32(s[8:], uint32(block))
		binary.LittleEndian.PutUint64(s[12:], version)
		binary.LittleEndian.PutUint32(s[20:], uint32(at))
		for i := header; i < Sector; i++ {
			s[i] = byte(version) + byte(i)
		}
		binary.LittleEndian.PutUint32(s[24:], crc32.ChecksumIEEE(s[header:]))
	}
	return data
}

// describe says what a block holds, by its sectors.
func describe(data []byte) string {
	var out bytes.Buffer
	for at := 0; at+Sector <= len(data); at += Sector {
		s := data[at : at+Sector]
		switch {
		case bytes.Equal(s, make([]byte, Sector)):
			out.WriteString("[zeroes]")
		case string(s[:4]) != "LUNR":
			fmt.Fprintf(&out, "[%x…]", s[:8])
		default:
			fmt.Fprintf(&out, "[writer %d block %d version %d]", binary.LittleEndian.Uint32(s[4:]),
				binary.LittleEndian.Uint32(s[8:]), binary.LittleEndian.Uint64(s[12:]))
		}
	}
	return out.String()
}
