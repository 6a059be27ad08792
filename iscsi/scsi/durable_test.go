package scsi

import (
	"encoding/binary"
	"syscall"
	"testing"
)

// cachingBackend is a memoryBackend that knows whether a change of it is not durable yet.
type cachingBackend struct {
	*memoryBackend
	copyErr  error // of CopyFrom
	changes  int
	volatile bool
}

func (b *cachingBackend) change(durable bool) {
	b.changes++
	b.volatile = b.volatile || !durable
}

func (b *cachingBackend) Write(lane int, p []byte, off int64, fua bool, done func(error)) {
	b.change(fua)
	b.memoryBackend.Write(lane, p, off, fua, done)
}

func (b *cachingBackend) CompareAndWrite(lane int, expect, data []byte, off int64, fua bool, done func(int, error)) {
	b.change(fua)
	b.memoryBackend.CompareAndWrite(lane, expect, data, off, fua, done)
}

func (b *cachingBackend) Unmap(lane int, off, n int64, done func(error)) {
	b.change(false)
	b.memoryBackend.Unmap(lane, off, n, done)
}

func (b *cachingBackend) CopyFrom(_ int, _ any, _, _, _ int64, done func(error)) {
	if b.copyErr == nil {
		b.change(false)
	}
	b.finish('x', func(error) { done(b.copyErr) })
}

func (b *cachingBackend) Flush(lane int, done func(error)) {
	b.volatile = b.failing('f')
	b.memoryBackend.Flush(lane, done)
}

// newCachingTestbed returns a unit of 8 MiB whose first MiB holds data.
func newCachingTestbed(t *testing.T, writeCache bool, copyErr error) (*testbed, *cachingBackend) {
	b := newTestbed(t, 16384, func(o *UnitOptions) { o.NoWriteCache = !writeCache })
	b.store.store(fill(2048, 1), 0)
	disk := &cachingBackend{memoryBackend: b.store, copyErr: copyErr}
	b.unit.backend = disk
	return b, disk
}

// changeCommand is a command that changes the medium of newCachingTestbed.
type changeCommand struct {
	cdb     [16]byte
	data    []byte
	copyErr error // of the backend's CopyFrom
}

// unmapOf returns an UNMAP of 8 blocks at each of lbas.
func unmapOf(lbas ...uint64) changeCommand {
	p := make([]byte, unmapHeader)
	binary.BigEndian.PutUint16(p[2:], uint16(len(lbas)*unmapDescriptor))
	for _, lba := range lbas {
		p = append(binary.BigEndian.AppendUint64(p, lba), 0, 0, 0, 8, 0, 0, 0, 0)
	}
	return changeCommand{cdb: cdb10(0x42, 0, 0, uint16(len(p))), data: p}
}

// copyOf returns an EXTENDED COPY of 8 blocks from each of lbas.
func copyOf(copyErr error, lbas ...uint64) changeCommand {
	l := (&copyBuilder{}).target(testOptions().NAA)
	for i, lba := range lbas {
		l.blocks(0, 0, 8, lba, 8192+16*uint64(i))
	}
	return changeCommand{copyCDB(len(l.list())), l.list(), copyErr}
}

// changesWithoutFUA are the commands whose backend calls have no FUA.
var changesWithoutFUA = map[string]changeCommand{
	"UNMAP":                     unmapOf(0, 64),
	"WRITE SAME(10), unmapping": {cdb: cdb10(0x41, 0x08, 0, 8), data: fill(1, 0)},
	"WRITE SAME(16), NDOB":      {cdb: cdb16(0x93, 0x09, 0, 8)},
	"EXTENDED COPY, offloaded":  copyOf(nil, 0, 64),
	"EXTENDED COPY of a hole":   copyOf(syscall.EXDEV, 4096),
	"EXTENDED COPY, hole first": copyOf(syscall.EXDEV, 4096, 0),
}

// changesWithFUA are all other commands that change the medium.
var changesWithFUA = map[string]changeCommand{
	"WRITE(6)":              {cdb: cdb(0x0A, 0, 0, 0, 1), data: fill(1, 2)},
	"WRITE(10)":             {cdb: write10(0, 1), data: fill(1, 2)},
	"WRITE AND VERIFY":      {cdb: cdb10(0x2E, 0, 0, 1), data: fill(1, 2)},
	"WRITE SAME, a pattern": {cdb: cdb10(0x41, 0, 0, 8192), data: fill(1, 2)},
	"COMPARE AND WRITE":     {cdb: cdb16(0x89, 0, 0, 1), data: fill(2, 1)},
	"ORWRITE":               {cdb: cdb16(0x8B, 0, 0, 1), data: fill(1, 2)},
	"EXTENDED COPY of data": copyOf(syscall.EXDEV, 0),
}

// A host sends no SYNCHRONIZE CACHE to a unit that reports no write cache.
func TestWithoutWriteCacheEveryChangeIsDurableBeforeGood(t *testing.T) {
	for _, all := range []map[string]changeCommand{changesWithoutFUA, changesWithFUA} {
		for name, x := range all {
			b, disk := newCachingTestbed(t, false, x.copyErr)
			b.good(x.cdb, x.data, 0)
			if disk.changes == 0 || disk.volatile {
				t.Errorf("%s: %d changes, not durable: %v", name, disk.changes, disk.volatile)
			}
		}
	}
}

func TestWithWriteCacheNoChangeFlushes(t *testing.T) {
	for name, x := range changesWithoutFUA {
		b, disk := newCachingTestbed(t, true, x.copyErr)
		if b.good(x.cdb, x.data, 0); disk.flushes != 0 {
			t.Errorf("%s: %d flushes", name, disk.flushes)
		}
	}
}

func TestChangeFailsWithItsFlush(t *testing.T) {
	for name, x := range changesWithoutFUA {
		b, disk := newCachingTestbed(t, false, x.copyErr)
		disk.fail, disk.failOps = syscall.EIO, "f"
		if c := b.run(b.nexus, x.cdb, x.data, 0); c.Status != CheckCondition {
			t.Errorf("%s: %v", name, c.Status)
		}
	}
}

// The write cache that counts is the destination's, not that of the unit which got the command.
func TestCopyFlushesEachDestinationWithoutWriteCache(t *testing.T) {
	b, source := newCachingTestbed(t, true, nil)
	list := (&copyBuilder{}).target(b.naa())
	var destinations []*cachingBackend
	for i := 1; i <= 2; i++ {
		o, disk := testOptions(), &cachingBackend{memoryBackend: newMemoryBackend(64)}
		o.NAA[7], o.NoWriteCache = byte(i), true
		lu, err := NewLogicalUnit(disk, o)
		if err == nil {
			err = b.target.Map(uint16(i), lu)
		}
		if err != nil {
			t.Fatal(err)
		}
		list.target(o.NAA).blocks(0, i, 8, 0, 0).blocks(0, i, 8, 0, 16)
		destinations = append(destinations, disk)
	}
	b.run(b.nexus, cdb(0x00), nil, 0) // takes the unit attention for the new LUNs
	b.wantStatus(b.copy(b.nexus, list.list()), Good)
	for i, disk := range destinations {
		if disk.volatile || disk.flushes != 1 || source.flushes != 0 {
			t.Errorf("destination %d: not durable: %v, %d flushes, %d of the source",
				i, disk.volatile, disk.flushes, source.flushes)
		}
	}
}

// ignorantBackend cannot tell what is mapped.
type ignorantBackend struct {
	*memoryBackend
	n int64
}

func (b ignorantBackend) Mapped(int64) (bool, int64) { return false, b.n }

func TestCopyTakesNoEmptyAnswerForAHole(t *testing.T) {
	for _, n := range []int64{-1, 0, 1} {
		for _, to := range []uint64{4, 64} { // backwards and forwards
			b, _ := newCachingTestbed(t, true, nil)
			b.unit.backend = ignorantBackend{b.store, n}
			b.wantStatus(b.copy(b.nexus, (&copyBuilder{}).target(b.naa()).blocks(0, 0, 8, 0, to).list()), Good)
			if b.store.unmaps != 0 {
				t.Errorf("a hole of %d bytes unmapped the destination at %d", n, to)
			}
		}
	}
}
