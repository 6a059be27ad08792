package coordinator_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
	"lunar/internal/seeds"
)

// remoteReader is a remote holder that reads from the device where it may, and else redirects.
type remoteReader struct {
	node
	carrier *coordinator.Carrier
	direct  int // reads that were not redirected
}

func (v *volume) neighbour(t testing.TB, name protocol.NodeID, path string) *remoteReader {
	t.Helper()
	n := &remoteReader{}
	n.attach(t, v, name, path, n)
	n.carrier = v.Carrier(n.call, protocol.AnyLane, func(all []*protocol.Transfer) {
		for _, t := range all {
			close(t.Caller.(chan struct{}))
		}
	})
	return n
}

// read fills p, which lies in one block.
func (n *remoteReader) read(p []byte, off int64) error {
	f, r := &protocol.PendingIO{}, layout.Range{Off: off, Len: int64(len(p))}
	if l, ok := n.begin(f, r, func(s layout.State) bool { return s != layout.Withheld }); ok {
		defer n.end(f)
		n.direct++
		e, _ := l.At(off)
		if e.State.Zero() {
			clear(p)
			return nil
		}
		_, err := n.v.dev.ReadAt(p, e.DevOff+off-e.FileOff)
		return err
	}
	back := make(chan struct{})
	tr := &protocol.Transfer{Buf: p, Off: off, Caller: back}
	if len(n.carrier.Start([]*protocol.Transfer{tr})) == 0 {
		if <-back; tr.Done {
			return nil
		}
	}
	return n.v.Read(ctx, n.call, p, off)
}

// records are places in an image. Each has the number of its last write, from 1 on; every eighth
// change of it is an unmap.
type records struct {
	l      *localNode
	places [recordCount]recordState
}

const (
	recordCount  = 64
	recordsApart = 128 << 10
	recordsSize  = recordCount * recordsApart
)

type recordState struct{ begun, ended atomic.Uint64 }

func unmaps(n uint64) bool { return n%8 == 7 }

// change makes the next change of a place. Parts of blocks and whole ones take turns.
func (r *records) change(i int) error {
	p, off := &r.places[i], int64(i)*recordsApart
	n := p.begun.Add(1)
	var err error
	if unmaps(n) {
		err = errors.Join(r.l.v.Unmap(ctx, r.l.call, ranges(off, 4096)), r.l.v.Flush(ctx, r.l.call))
	} else {
		buf := aligned(make([]byte, []int{4096, 512, 8192}[n%3]))
		binary.LittleEndian.PutUint64(buf, n)
		err = r.l.do(buf, off, true)
	}
	if err == nil {
		p.ended.Store(n)
	}
	return err
}

func (r *records) anyAcknowledged() bool {
	for i := range r.places {
		if r.places[i].ended.Load() > 0 {
			return true
		}
	}
	return false
}

// work changes the places i, i+step and so on, in any order, until stop is closed or a change
// fails.
func (r *records) work(seed uint64, i, step int, stop <-chan struct{}) error {
	rng := rand.New(rand.NewPCG(seed, uint64(i)))
	for {
		select {
		case <-stop:
			return nil
		default:
		}
		if err := r.change(i + rng.IntN(recordCount/step)*step); err != nil {
			return err
		}
	}
}

// checkRecord verifies that a record holds the result of a change numbered from through to.
func checkRecord(has []byte, from, to uint64) error {
	got := binary.LittleEndian.Uint64(has)
	ok := from <= got && got <= to && !unmaps(got)
	for n := from; n <= to && got == 0; n++ {
		ok = ok || unmaps(n)
	}
	if ok {
		return nil
	}
	return fmt.Errorf("has %d, and its last change was %d to %d", got, from, to)
}

// check reads a record and verifies it.
func (r *records) check(i int, read func(p []byte, off int64) error) error {
	buf, p := aligned(make([]byte, 512)), &r.places[i]
	from := p.ended.Load()
	if err := read(buf, int64(i)*recordsApart); err != nil {
		return err
	}
	if err := checkRecord(buf, from, p.begun.Load()); err != nil {
		return fmt.Errorf("ReadAfterWrite: place %d %w", i, err)
	}
	return nil
}

// TestNothingGrantedIsOutOfDate writes locally in every mode while remote holders read the device
// and the image gets snapshots of both formats and grows. No read may return data older than an acknowledged write.
// The oldest snapshot is read all the time, also while a newer snapshot is deleted.
func TestNothingGrantedIsOutOfDate(t *testing.T) {
	seed := seeds.One(t)
	eachFileSystem(t, func(t *testing.T, v *volume) {
		v.image(t, "a", recordsSize)
		r := &records{l: v.attachLocal(t, "a")}
		stop := make(chan struct{})
		var all sync.WaitGroup
		for w := range 4 {
			all.Go(func() {
				if err := r.work(seed, w, 4, stop); err != nil {
					t.Error(err)
				}
			})
		}
		nodes := []*remoteReader{v.neighbour(t, "n1", "a"), v.neighbour(t, "n2", "a")}
		for _, n := range nodes {
			all.Go(func() {
				for i := 0; ; i++ {
					select {
					case <-stop:
						return
					default:
					}
					if err := r.check(i*7%recordCount, n.read); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		snapshots := map[string][]byte{}
		for i := range 40 {
			time.Sleep(20 * time.Millisecond)
			v.Settle()
			if i%5 == 1 {
				if err := v.Resize(ctx, v.meta(), "a", recordsSize+int64(i)*512, false); err != nil {
					t.Error(err)
				}
			}
			if i%7 == 3 && v.FS() == filesystem.XFS {
				name := fmt.Sprint("s", i)
				v.withFormat(i != 17 && i != 38).takeSnapshot(t, name, "a")
				first := v.readWhole(t, protocol.SnapshotPath(name, "a"))[:recordsSize]
				snapshots[name] = first
				if i == 3 {
					oldest := v.attach(t, protocol.SnapshotPath(name, "a"))
					all.Go(func() { oldest.keepComparingRecords(t, first, stop) })
				}
			}
			if name := fmt.Sprint("s", i-10); (i == 20 || i == 34) && snapshots[name] != nil {
				must(t, v.DeleteSnapshot(ctx, v.meta(), name, ""))
				delete(snapshots, name)
			}
		}
		close(stop)
		all.Wait()
		for name, want := range snapshots {
			if !bytes.Equal(v.attach(t, protocol.SnapshotPath(name, "a")).read(t, 0, recordsSize), want) {
				t.Errorf("SnapshotFixed: %s changed", name)
			}
		}
		for i, n := range nodes {
			t.Logf("node %d: %d direct reads, %d recalls", i, n.direct, n.recalled())
			if n.direct == 0 || n.recalled() == 0 || n.waits() != 0 {
				t.Errorf("node %d: %d direct reads, %d recalls, %d open", i, n.direct, n.recalled(), n.waits())
			}
		}
	})
}

// keepComparingRecords reads the records of a snapshot until stop is closed.
func (o *attachedImage) keepComparingRecords(t *testing.T, want []byte, stop <-chan struct{}) {
	got := make([]byte, 8192)
	for off := 0; ; off = (off + recordsApart) % recordsSize {
		select {
		case <-stop:
			return
		default:
		}
		if err := o.v.Read(ctx, o.call, got, int64(off)); err != nil || !bytes.Equal(got, want[off:][:len(got)]) {
			t.Errorf("SnapshotFixed: the record at %d has changed, or %v", off, err)
			return
		}
	}
}

// TestAcknowledgedWritesSurvive ends the file system as a power failure would, in the midst of
// first writes, writes of parts of blocks and unmaps, without a snapshot and with a snapshot of either
// format.
func TestAcknowledgedWritesSurvive(t *testing.T) {
	for _, fs := range fileSystems {
		t.Run(string(fs), func(t *testing.T) {
			dev := format(t, fs, 400*mib, loopdev.Options{})
			rng := rand.New(rand.NewPCG(seeds.One(t), 0))
			for epoch := range uint64(6) {
				v := mountAt(t, dev, 2*epoch+1)
				name := fmt.Sprint("a", epoch)
				o := v.image(t, name, recordsSize)
				r := &records{l: v.attachLocal(t, name)}
				before := make([]byte, recordsSize)
				if epoch%2 == 1 {
					before = pattern(recordsSize, 1)
					for off := 0; off < recordsSize; off += recordsApart {
						clear(before[off:][:8]) // the number of the record
					}
					o.write(t, before, 0)
				}
				hasSnapshot := epoch%3 > 0 && fs == filesystem.XFS
				if hasSnapshot {
					v.withFormat(epoch%3 == 2).takeSnapshot(t, name, name)
				}
				var all sync.WaitGroup
				for w := range 8 {
					seed := rng.Uint64()
					all.Go(func() { _ = r.work(seed, w, 8, nil) })
				}
				eventually.True(t, "an acknowledged change", r.anyAcknowledged)
				time.Sleep(time.Duration(20+rng.IntN(80)) * time.Millisecond)
				if err := v.Shutdown(); err != nil {
					t.Fatal(err)
				}
				all.Wait()
				if err := v.Handover(ctx); err != nil {
					t.Fatal(err)
				}
				next := mountAt(t, dev, 2*epoch+2)
				again, changes := next.attach(t, name), uint64(0)
				for i := range r.places {
					changes += r.places[i].ended.Load()
					if err := r.check(i, func(p []byte, off int64) error { return next.Read(ctx, again.call, p, off) }); err != nil {
						t.Errorf("epoch %d: %v", epoch, err)
					}
				}
				if hasSnapshot && !bytes.Equal(next.readWhole(t, protocol.SnapshotPath(name, name)), before) {
					t.Errorf("epoch %d: SnapshotFixed: the snapshot has changed", epoch)
				}
				if changes == 0 {
					t.Error("nothing was acknowledged")
				}
				if err := next.Handover(ctx); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

// TestManyExtents opens an image of 100,000 extents, and grants it.
func TestManyExtents(t *testing.T) {
	const extents = 100_000
	dev := format(t, filesystem.XFS, 2<<30, loopdev.Options{})
	root, err := loopdev.Mount(dev.Path)
	if err != nil {
		t.Fatal(err)
	}
	fd, err := unix.Openat(int(root.Fd()), "a", unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	f, p := os.NewFile(uintptr(fd), "a"), pattern(4096, 1)
	for i := range int64(extents) {
		if _, err := f.WriteAt(p, i*8192); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(f.Truncate(extents*8192), f.Sync(), f.Close(), root.Close(), dev.WaitUnused(ctx)); err != nil {
		t.Fatal(err)
	}
	v := mountAt(t, dev, 1)
	l, n := v.attachLocal(t, "a"), v.neighbour(t, "n1", "a")
	eventually.True(t, "a loaded image", func() bool { return l.layout().Bytes(layout.Withheld) == 0 })
	if got := l.layout().Len(); got < 2*extents-1 {
		t.Fatal("only", got, "extents")
	}
	eventually.True(t, "a grant", func() bool {
		if err := n.read(aligned(make([]byte, 512)), (extents-1)*8192); err != nil {
			t.Fatal(err)
		}
		return n.direct > 0
	})
	for i := int64(0); i < extents; i += 997 {
		got := aligned(make([]byte, 4096))
		if err := n.read(got, i*8192); err != nil || !bytes.Equal(got, p) {
			t.Fatalf("extent %d: something else, or %v", i, err)
		}
		l.write(t, pattern(4096, 2), i*8192+4096)
		if err := n.read(got, i*8192+4096); err != nil || !bytes.Equal(got, pattern(4096, 2)) {
			t.Fatalf("behind extent %d: something else, or %v", i, err)
		}
	}
	if n.direct < 100 {
		t.Error("only", n.direct, "reads were direct")
	}
}
