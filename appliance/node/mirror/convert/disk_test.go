package convert

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/datapath/drbdmeta"
)

const (
	block    = 4096
	volumeID = "v"
	// firstDiskSize is the size of the recorded disks before any has grown.
	firstDiskSize = 16 << 20
)

var (
	nodes = []string{"a", "b"}
	zeros = make([]byte, block)
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// image is the content of a disk. Its blocks lack their trailing zeroes, and are never changed in place.
type image struct {
	Size   int64
	Blocks map[int64][]byte
}

func (im image) block(at int64) []byte {
	return append(slices.Clip(im.Blocks[at]), zeros[len(im.Blocks[at]):]...)
}

// recording is a file in testdata.
type recording struct {
	Acked int
	Disks []image
}

var recordings sync.Map

func load(t testing.TB, name string) (r recording) {
	if cached, ok := recordings.Load(name); ok {
		return cached.(recording)
	}
	f, err := os.Open("testdata/" + name + ".json.gz")
	must(t, err)
	defer f.Close()
	unpacked, err := gzip.NewReader(f)
	must(t, err)
	must(t, json.NewDecoder(unpacked).Decode(&r))
	recordings.Store(name, r)
	return r
}

// fault is what an interruption does to the writes that have not been flushed.
type fault int

const (
	killed     fault = iota // they stay in the cache
	lost                    // a power cut loses them all
	reordered               // it loses some
	torn                    // it leaves a mixture of old and new bytes
	garbled                 // it leaves random bytes
	unreadSect              // it leaves sectors that cannot be read until they are written
	faults
)

var errInterrupted = errors.New("interrupted")

// fuse interrupts a process after a write, a flush or an update of the record.
type fuse struct {
	left int // steps; 0: never
	out  bool
}

func (f *fuse) run(step func() error) error {
	if f.out {
		return errInterrupted
	}
	err := step()
	if f.left--; f.left == 0 {
		f.out = true
		return errInterrupted
	}
	return err
}

// testDisk is a disk with a volatile cache, which accepts only aligned blocks.
type testDisk struct {
	image
	fuse   *fuse
	before map[int64][]byte // the durable content of the blocks in the cache
	bad    map[int64]bool
}

func newDisk(im image, f *fuse) *testDisk {
	return &testDisk{image{im.Size, maps.Clone(im.Blocks)}, f, map[int64][]byte{}, map[int64]bool{}}
}

func (d *testDisk) Size() (int64, error) { return d.image.Size, nil }

func (d *testDisk) check(p []byte, at int64) {
	if at%block != 0 || len(p)%block != 0 || at < 0 || at+int64(len(p)) > d.image.Size {
		panic("a request is not aligned, or exceeds the disk")
	}
}

func (d *testDisk) ReadAt(p []byte, at int64) (int, error) {
	d.check(p, at)
	clear(p)
	for i := 0; i < len(p); i += block {
		if d.bad[at+int64(i)] {
			return i, io.ErrUnexpectedEOF
		}
		copy(p[i:], d.Blocks[at+int64(i)])
	}
	return len(p), nil
}

func (d *testDisk) WriteAt(p []byte, at int64) (int, error) {
	d.check(p, at)
	return len(p), d.fuse.run(func() error {
		for part := range slices.Chunk(p, block) {
			if _, cached := d.before[at]; !cached {
				d.before[at] = d.block(at)
			}
			d.Blocks[at] = slices.Clone(part)
			delete(d.bad, at)
			at += block
		}
		return nil
	})
}

func (d *testDisk) Sync() error {
	return d.fuse.run(func() error { clear(d.before); return nil })
}

func (d *testDisk) isDurable() bool {
	for at, durable := range d.before {
		if !bytes.Equal(durable, d.block(at)) {
			return false
		}
	}
	return true
}

func (d *testDisk) suffer(f fault, random *rand.Rand) {
	if f == killed {
		return
	}
	for _, at := range slices.Sorted(maps.Keys(d.before)) {
		left := slices.Clone(d.before[at])
		switch f {
		case reordered:
			copy(left[:block*random.IntN(2)], d.Blocks[at])
		case torn:
			cut := random.IntN(100) // among the fields of a superblock
			if random.IntN(2) == 0 {
				copy(left[:cut], d.Blocks[at])
			} else {
				copy(left[cut:], d.Blocks[at][cut:])
			}
		case garbled:
			for i := range 512 {
				left[i] = byte(random.Uint32())
			}
		case unreadSect:
			d.bad[at] = true
		}
		d.Blocks[at] = left
	}
	clear(d.before)
}

// differs returns the offset of a block in a range that is not as in im, or -1.
func (d *testDisk) differs(im image, from, to int64) int64 {
	for _, blocks := range []map[int64][]byte{d.Blocks, im.Blocks} {
		for at := range blocks {
			same := bytes.Equal(d.Blocks[at], im.Blocks[at]) || bytes.Equal(d.block(at), im.block(at))
			if at >= from && at < to && (d.bad[at] || !same) {
				return at
			}
		}
	}
	return -1
}

// testStore keeps the record as JSON, like the database.
type testStore struct {
	stored []byte
	fuse   *fuse
}

func (s *testStore) get() (m records.Mirror) {
	if err := json.Unmarshal(s.stored, &m); err != nil {
		panic(err)
	}
	return m
}

func (s *testStore) put(m records.Mirror) { s.stored, _ = json.Marshal(m) }

func (s *testStore) Mirror(context.Context, string) (records.Mirror, error) { return s.get(), nil }

func (s *testStore) UpdateMirror(_ context.Context, _ string, change func(*records.Mirror) error) error {
	return s.fuse.run(func() error {
		m := s.get()
		err := change(&m)
		if err == nil {
			s.put(m)
		}
		return err
	})
}

// recordOf returns the record that 0.8 made when the disks had diskSize bytes.
func recordOf(t testing.TB, r recording, diskSize int64, current ...string) records.Mirror {
	m := records.Mirror{Size: drbdmeta.DataSize(diskSize), SectorSize: 512, Current: current}
	for i, im := range r.Disks {
		d := newDisk(im, &fuse{})
		found, err := drbdmeta.Read(d, im.Size)
		if err != nil {
			found, err = drbdmeta.Read(d, diskSize)
		}
		must(t, err)
		m.Copies = append(m.Copies, records.MirrorCopy{Node: nodes[i], DiskID: found.DiskID, DiskSize: diskSize})
	}
	return m
}
