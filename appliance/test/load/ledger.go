package load

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"lunar/appliance/test/lab"
)

// Ledger has the last version of each block that was acknowledged to some BlockWriters, at one moment.
type Ledger map[ledgerKey]uint64

type ledgerKey struct{ writer, block uint32 }

// NewLedger may be called while the writers run.
func NewLedger(writers ...*BlockWriter) Ledger {
	l := Ledger{}
	for _, w := range writers {
		w.mu.Lock()
		for block, version := range w.versions {
			if version > 0 {
				l[ledgerKey{w.ID, uint32(block)}] = version
			}
		}
		w.mu.Unlock()
	}
	return l
}

// CheckDisk returns an error unless a mirror's disk has each block in its acknowledged version, or a later one. Blocks
// name themselves, so it searches the disk and needs neither Lunar nor the file system.
func (l Ledger) CheckDisk(d *lab.LocalDisk) error {
	size, err := d.DataSize()
	if err != nil {
		return err
	}
	missing, chunk := maps.Clone(l), make([]byte, 1<<20)
	for at := int64(0); at < size && len(missing) > 0; at += int64(len(chunk)) {
		if _, err := d.File.ReadAt(chunk, at); err != nil {
			return err
		}
		for block := range slices.Chunk(chunk, Block) {
			if key, version := identify(block); version >= missing[key] {
				delete(missing, key)
			}
		}
	}
	for key, version := range missing {
		return fmt.Errorf("LOST: the disk of %s lacks %d of %d blocks, such as block %d of writer %d, version %d",
			d.Node.Name, len(missing), len(l), key.block, key.writer, version)
	}
	return nil
}

// identify returns the oldest version among the sectors of a block, or 0 unless they all belong to one writer's block.
func identify(block []byte) (key ledgerKey, version uint64) {
	const nameSize = 12 // the magic number, the writer and the block
	if string(block[:4]) != "LUNR" {
		return key, 0
	}
	version = binary.LittleEndian.Uint64(block[nameSize:])
	for sector := range slices.Chunk(block, Sector) {
		if !bytes.Equal(sector[:nameSize], block[:nameSize]) {
			return key, 0
		}
		version = min(version, binary.LittleEndian.Uint64(sector[nameSize:]))
	}
	return ledgerKey{binary.LittleEndian.Uint32(block[4:]), binary.LittleEndian.Uint32(block[8:])}, version
}

// CheckCurrentDisks calls CheckDisk for each copy that a node calls complete. There must be one. The ledger must be
// older than the node's knowledge, or it may have writes that followed a drop.
func (l Ledger) CheckCurrentDisks(ctx context.Context, c *lab.Cluster, asked *lab.ClusterNode) error {
	checked := false
	for _, d := range c.Copies {
		state, err := asked.Copy(ctx, d.Node)
		if err != nil {
			return err
		}
		if !state.Complete {
			continue
		}
		if err := l.CheckDisk(d); err != nil {
			return err
		}
		checked = true
	}
	if !checked {
		return fmt.Errorf("node %s knows no complete copy", asked.Name)
	}
	return nil
}
