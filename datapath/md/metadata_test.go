package md

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
)

const (
	mib      = 1 << 20
	testDisk = 33 * mib
	testSize = 32 * mib
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func failsWith(t testing.TB, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got the error %v, want %v", err, want)
	}
}

func refused(t testing.TB, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got the error %v, want one with %q", err, text)
	}
}

// sparseDisk holds blocks by their offset, and refuses I/O that O_DIRECT would refuse.
type sparseDisk map[int64][blockSize]byte

var errUnaligned = errors.New("unaligned I/O")

func (d sparseDisk) ReadAt(p []byte, offset int64) (int, error) {
	if offset < 0 || (offset|int64(len(p)))%blockSize != 0 {
		return 0, errUnaligned
	}
	for at := 0; at < len(p); at += blockSize {
		block := d[offset+int64(at)]
		copy(p[at:], block[:])
	}
	return len(p), nil
}

func (d sparseDisk) WriteAt(p []byte, offset int64) (int, error) {
	if offset < 0 || (offset|int64(len(p)))%blockSize != 0 {
		return 0, errUnaligned
	}
	for at := 0; at < len(p); at += blockSize {
		d[offset+int64(at)] = [blockSize]byte(p[at:])
	}
	return len(p), nil
}

func formatted(t testing.TB, slot int) sparseDisk {
	d := sparseDisk{}
	must(t, Format(d, Copy{VolumeID: "v", DiskID: 7, DiskSize: testDisk, Size: testSize, Slot: slot}))
	return d
}

// edit changes a superblock and keeps its checksum right.
func (d sparseDisk) edit(t testing.TB, change func(*rawSuperblock)) sparseDisk {
	raw, err := readRaw(d, testDisk)
	must(t, err)
	change(&raw)
	must(t, raw.write(d))
	return d
}

func (d sparseDisk) superblock(t testing.TB) Superblock {
	t.Helper()
	s, err := ReadSuperblock(d, testDisk)
	must(t, err)
	return s
}

func TestMetadataFitsIntoTheActivityLogOfDRBD(t *testing.T) {
	for _, base := range []int64{2 * mib, testDisk, 1 << 30, 1 << 40, 20e12, 1 << 50} {
		for extra := int64(0); extra < mib; extra += 61 * sectorSize * 4 {
			diskSize, d := base+extra, sparseDisk{}
			// Release 0.8 ends a disk with a bit for each 4 KiB, an activity log of 512 KiB, and a superblock.
			drbdLog := diskSize&^(blockSize-1) - blockSize - 512<<10
			size := (drbdLog - ((diskSize-1)/(128*mib)+1)*blockSize) &^ (mib - 1)
			must(t, Format(d, Copy{VolumeID: "v", DiskID: 1, DiskSize: diskSize, Size: size}))
			written := slices.Sorted(maps.Keys(d))
			first, end := written[0], written[len(written)-1]+blockSize
			oldestMDSuperblock := diskSize&^(64<<10-1) - 64<<10
			if first < max(Room(diskSize), drbdLog) || end != LegSize(diskSize) || end > oldestMDSuperblock {
				t.Fatalf("a disk of %d bytes was written from %d to %d", diskSize, first, end)
			}
			if free := diskSize - DataSize(diskSize); free < diskSize/100 || free > diskSize/100+2*mib {
				t.Fatalf("a new disk of %d bytes has %d bytes free", diskSize, free)
			}
		}
	}
}

func TestChunkSize(t *testing.T) {
	for size, want := range map[int64]int64{
		mib: 4 * mib, 64 << 30: 4 * mib, 65 << 30: 8 * mib, 100 << 40: 64 * mib, 128 << 40: 128 * mib, maxSize: 1 << 30,
	} {
		if got := chunkSize(size); got != want {
			t.Errorf("%d bytes get chunks of %d, want %d", size, got, want)
		}
	}
}

func TestFormat(t *testing.T) {
	want := Superblock{
		Array: ArrayOf("v"), DiskID: 7, Size: testSize, Events: 1, Clean: true,
		Slot: 1, InSync: true, Recovered: testSize, Number: 1, Roles: []int{0, 1},
	}
	if got := formatted(t, 1).superblock(t); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if got := formatted(t, Spare).superblock(t); got.InSync || got.Slot != Spare || got.Recovered != 0 {
		t.Errorf("a spare says %+v", got)
	}
	if got := formatted(t, Spare).superblock(t); got.Number != minSlots+7 {
		t.Errorf("a spare has the number %d, which does not follow from its disk ID", got.Number)
	}
	for _, c := range []Copy{
		{DiskSize: testDisk}, {DiskSize: testDisk, Size: testDisk}, {DiskSize: testDisk, Size: mib + blockSize},
		{DiskSize: testDisk, Size: mib, Slot: 2}, {DiskSize: -1, Size: mib}, {DiskSize: 1 << 60, Size: 1 << 59},
	} {
		d := sparseDisk{}
		if err := Format(d, c); err == nil || len(d) > 0 {
			t.Errorf("%+v: %v, with %d blocks written", c, err, len(d))
		}
	}
	d := formatted(t, 0)
	must(t, Erase(d, testDisk))
	_, err := ReadSuperblock(d, testDisk)
	failsWith(t, err, ErrNoMetadata)
}

func TestSameStop(t *testing.T) {
	a := formatted(t, 0).superblock(t)
	if !a.SameStop(formatted(t, 1).superblock(t)) || a.SameStop(a) {
		t.Error("SameStop must hold for two new copies, and not for one copy twice")
	}
	for name, change := range map[string]func(*rawSuperblock){
		"crashed":           func(r *rawSuperblock) { r.ResyncOffset = 0 },
		"newer":             func(r *rawSuperblock) { r.Events++ },
		"recovering":        func(r *rawSuperblock) { r.Features |= featureRecovering },
		"went on alone":     func(r *rawSuperblock) { r.Roles[0] = roleSpare },
		"beyond the slots":  func(r *rawSuperblock) { r.Slots = 1 },
		"smaller":           func(r *rawSuperblock) { r.Size /= 2 },
		"of another volume": func(r *rawSuperblock) { r.ArrayUUID = arrayUUID("w") },
	} {
		if b := formatted(t, 1).edit(t, change).superblock(t); a.SameStop(b) || b.SameStop(a) {
			t.Errorf("SameStop holds for a copy that is %s", name)
		}
	}
}

func TestReadSuperblockRefusesDamage(t *testing.T) {
	d := formatted(t, 0)
	good := d[superblockOffset(testDisk)]
	for at := range sectorSize {
		block := good
		block[at] ^= 0x10
		d[superblockOffset(testDisk)] = block
		if _, err := ReadSuperblock(d, testDisk); !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrNoMetadata) {
			t.Errorf("a change of byte %d: %v", at, err)
		}
	}
	for _, change := range []func(*rawSuperblock){
		func(r *rawSuperblock) { r.Level = 5 },
		func(r *rawSuperblock) { r.Features = 0 },
		func(r *rawSuperblock) { r.Features |= 16 },
		func(r *rawSuperblock) { r.DataOffset = 8 },
		func(r *rawSuperblock) { r.LogOffset = 0 },
		func(r *rawSuperblock) { r.Size = r.Room + 1 },
		func(r *rawSuperblock) { r.Number = maxNumbers },
	} {
		_, err := ReadSuperblock(formatted(t, 0).edit(t, change), testDisk)
		failsWith(t, err, ErrDamaged)
	}
}

func TestCovers(t *testing.T) {
	s := Superblock{BadBlocks: []Range{{0, 512}, {512, 512}, {4096, 512}}}
	if !s.Covers(nil) || !s.Covers([]Range{{0, 1024}, {4096, 512}}) || s.Covers([]Range{{0, 512}, {4096, 1024}}) {
		t.Error("Covers is wrong")
	}
}

// cachingDisk loses a random part of its unsynced blocks when the power fails, at its cutAt-th Sync.
type cachingDisk struct {
	sparseDisk
	cache  sparseDisk
	cutAt  int
	random *rand.Rand
}

func (d *cachingDisk) WriteAt(p []byte, offset int64) (int, error) { return d.cache.WriteAt(p, offset) }

func (d *cachingDisk) Sync() error {
	d.cutAt--
	for _, offset := range slices.Sorted(maps.Keys(d.cache)) {
		if d.cutAt != 0 || d.random.IntN(2) == 0 {
			d.sparseDisk[offset] = d.cache[offset]
		}
	}
	clear(d.cache)
	if d.cutAt == 0 {
		return io.ErrClosedPipe
	}
	return nil
}

func TestPowerCutLeavesNoSuperblockWithoutItsBitmap(t *testing.T) {
	const grown = 2 * testDisk
	for name, c := range map[string]struct {
		diskSize int64
		write    func(Disk) error
	}{
		"Format": {testDisk, func(d Disk) error {
			return Format(d, Copy{VolumeID: "w", DiskID: 8, DiskSize: testDisk, Size: testSize})
		}},
		"CopyMetadata": {grown, func(d Disk) error { return CopyMetadata(d, testDisk, grown) }},
	} {
		for round := range 40 {
			d := &cachingDisk{formatted(t, 0), sparseDisk{}, 1 + round%5, rand.New(rand.NewPCG(uint64(round), 0))}
			cut := c.write(d)
			if _, err := ReadDirty(d, c.diskSize); err != nil && (cut == nil || !errors.Is(err, ErrNoMetadata)) {
				t.Errorf("%s, round %d: %v", name, round, err)
			}
			if c.diskSize == grown {
				d.superblock(t) // the old metadata
			}
		}
	}
	failsWith(t, CopyMetadata(formatted(t, 0), testDisk, testDisk+64<<10), ErrNotGrown)
}

// rottenDisk has a block that is unreadable until it is written.
type rottenDisk struct {
	sparseDisk
	bad int64
}

func (d *rottenDisk) ReadAt(p []byte, offset int64) (int, error) {
	if offset <= d.bad && d.bad < offset+int64(len(p)) {
		return 0, io.ErrUnexpectedEOF
	}
	return d.sparseDisk.ReadAt(p, offset)
}

func (d *rottenDisk) WriteAt(p []byte, offset int64) (int, error) {
	if offset <= d.bad && d.bad < offset+int64(len(p)) {
		d.bad = -1
	}
	return d.sparseDisk.WriteAt(p, offset)
}

func TestRepairBitmap(t *testing.T) {
	const diskSize = 3 << 40 // its bitmap uses two blocks
	start, size := metadataOffset(diskSize), Room(diskSize)
	for name, c := range map[string]struct {
		bad, torn int64
		want      []Range
	}{
		"intact":                     {bad: -1},
		"an unreadable unused block": {bad: start + 2*blockSize},
		"an unreadable header":       {bad: start, want: []Range{{0, size}}},
		"unreadable bits":            {bad: start + blockSize, want: []Range{{0, size}}},
		"a torn header":              {bad: -1, torn: start, want: []Range{{0, size}}},
	} {
		d := &rottenDisk{sparseDisk: sparseDisk{}}
		must(t, Format(d, Copy{VolumeID: "v", DiskSize: diskSize, Size: size}))
		d.bad = c.bad
		delete(d.sparseDisk, c.torn)
		if _, err := ReadDirty(d, diskSize); (err == nil) != (c.want == nil) {
			t.Errorf("%s, before the repair: %v", name, err)
		}
		must(t, RepairBitmap(d, diskSize))
		if dirty, err := ReadDirty(d, diskSize); err != nil || !slices.Equal(dirty, c.want) || d.bad >= 0 {
			t.Errorf("%s: %v is dirty, and the block at %d unreadable: %v", name, dirty, d.bad, err)
		}
	}
	failsWith(t, RepairBitmap(sparseDisk{}, testDisk), ErrNoMetadata)
}

func FuzzReadMetadata(f *testing.F) {
	const at = testDisk - tailGap - 2*blockSize
	d := formatted(f, 0).edit(f, func(r *rawSuperblock) { r.Features |= featureBadBlocks })
	superblock, bitmap := d[at], d[at-bitmapSpace]
	bitmap[bitmapHeaderSize] = 0b1011
	f.Add(superblock[:sectorSize], bitmap[:300], binary.LittleEndian.AppendUint64(nil, 80<<10|8))
	f.Fuzz(func(t *testing.T, superblockText, bitmapText, logText []byte) {
		var superblock, bitmap [blockSize]byte
		log := [blockSize]byte(bytes.Repeat([]byte{0xff}, blockSize))
		copy(superblock[:], superblockText)
		copy(bitmap[:], bitmapText)
		copy(log[:], logText)
		binary.LittleEndian.PutUint32(superblock[checksumOffset:], checksum(superblock[:]))
		d := sparseDisk{at: superblock, at - bitmapSpace: bitmap, at + blockSize: log}
		s, err := ReadSuperblock(d, testDisk)
		if err != nil {
			return
		}
		if s.Size <= 0 || s.Recovered < 0 || s.Recovered > s.Size || (s.InSync && s.Slot < 0) || s.SameStop(s) {
			t.Errorf("accepted %+v", s)
		}
		dirty, _ := ReadDirty(d, testDisk)
		for _, r := range slices.Concat(dirty, s.BadBlocks, []Range{{0, s.Size}}) {
			if r.Offset < 0 || r.Length <= 0 || r.end() > Room(testDisk) {
				t.Errorf("accepted the range %+v", r)
			}
		}
	})
}

func TestParseSysfs(t *testing.T) {
	for text, want := range map[string]MemberState{
		"in_sync\n": InSync, "faulty,in_sync,write_mostly,blocked\n": InSync, "write_mostly,spare\n": Behind,
		"faulty,blocked\n": Failed, "in_sync,write_error,want_replacement\n": Failed, "": Failed,
		"in_sync,write_error\n": InSync,
	} {
		if got := parseMemberState([]byte(text)); got != want {
			t.Errorf("%q means %q, want %q", text, got, want)
		}
	}
	if got := parseBadBlocks("8 8\n100 1\n200 1"); !slices.Equal(got, []Range{{4096, 4096}, {51200, 512}}) {
		t.Errorf("bad blocks: %v", got)
	}
}

func FuzzParseSysfs(f *testing.F) {
	f.Add("8 8\nin_sync,write_mostly\n")
	f.Fuzz(func(t *testing.T, text string) {
		if parseMemberState([]byte(text+",write_error,want_replacement")) != Failed {
			t.Error("a write error went unnoticed")
		}
		for _, r := range parseBadBlocks(text) {
			if r.Offset < 0 || r.end() < r.Offset {
				t.Errorf("accepted the range %+v", r)
			}
		}
	})
}
