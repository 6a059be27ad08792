package terms

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/seeds"
)

// put stores p as the namespace does: whole sectors inside the image by its layout, all else by the
// coordinator.
func (n *node) put(im *volume.Image, p []byte, off int64) error {
	if size := int64(len(p)); (off|size)%layout.Sector != 0 || off+size > im.Size() {
		return n.do(func(done func(error)) { im.WriteBytes(0, p, off, done) })
	}
	return n.write(im, p, off)
}

// get reads what there is of size bytes at off, as the namespace does.
func (n *node) get(im *volume.Image, off, size int64) ([]byte, error) {
	if err := n.do(func(done func(error)) { im.Settle(0, done) }); err != nil {
		return nil, err
	}
	end := min(off+size, im.Size())
	if off >= end {
		return nil, nil
	}
	from := off / layout.Sector * layout.Sector
	p, err := n.read(im, from, int(layout.Sectors(end)-from))
	return p[off-from : end-from], err
}

func (n *node) do(begin func(done func(error))) error {
	result := make(chan error, 1)
	if err := n.engine.Ring(0).Post(func() { begin(func(err error) { result <- err }) }); err != nil {
		return err
	}
	return <-result
}

// TestBytes changes one file from three nodes at once while coordinators die. They write adjacent
// bytes, sectors and blocks in the middle, at the end and beyond it, and truncate to odd sizes.
// Every node, and finally a plain mount, must agree with a model in memory.
func TestBytes(t *testing.T) {
	for _, fs := range []filesystem.Type{filesystem.XFS, filesystem.Ext4} {
		for _, block := range []uint32{512, 4096} {
			t.Run(fmt.Sprintf("%s/%d", fs, block), func(t *testing.T) {
				s := newSANOf(t, 3, fs, loopdev.Options{BlockSize: block})
				s.beginTerm(0)
				files := map[string][]byte{}
				for _, seed := range seeds.List(t, 2) {
					f := &byteFile{s: s, seed: seed, name: fmt.Sprintf("f%d", seed), rng: rand.New(rand.NewPCG(seed, uint64(block)))}
					f.run()
					files[f.name] = f.want
					// free its blocks
					if gone := fmt.Sprintf("f%d", seed-1); files[gone] != nil && seed%2 == 0 {
						s.must(s.nodes[0].vol.Delete(ctx, gone))
						delete(files, gone)
					}
				}
				s.checkByPlainMount(fs, files)
			})
		}
	}
}

// byteFile is a file and its expected content.
type byteFile struct {
	s       *testSAN
	seed    uint64
	name    string
	rng     *rand.Rand
	ims     []*volume.Image // by node
	want    []byte
	round   int
	clones  int
	history []string // in the order of the rounds
}

func (f *byteFile) record(format string, args ...any) {
	f.history = append(f.history, fmt.Sprintf("%d: ", f.round)+fmt.Sprintf(format, args...))
}

// The file is small, so that changes often collide.
const (
	byteRounds = 120
	byteSize   = 200_000
)

func (f *byteFile) run() {
	f.s.must(f.s.nodes[0].vol.MakeFile(ctx, f.name, protocol.NewFile{Mode: unix.S_IFREG | 0o600}))
	f.open()
	defer f.close()
	for f.round = range byteRounds {
		switch dice := f.rng.IntN(100); {
		case dice < 70:
			f.write(func() {})
		case dice < 78:
			f.resize(int64(len(f.want) + f.rng.IntN(9000)))
		case dice < 86:
			f.shrink()
		case dice < 93:
			f.discard()
		case dice < 96:
			f.clone()
		default: // a coordinator dies during the writes
			f.write(func() {
				f.record("the coordinator dies")
				f.s.kill()
				f.s.beginTerm(f.rng.IntN(len(f.s.nodes)))
			})
		}
		f.read(f.rng.IntN(len(f.s.nodes)), int64(f.rng.IntN(len(f.want)+1)), int64(f.rng.IntN(20_000)))
		if f.round%10 == 9 {
			for i := range f.s.nodes {
				f.read(i, 0, byteSize*2)
			}
		}
	}
}

func (f *byteFile) open() {
	f.s.t.Helper()
	f.ims = nil
	for _, n := range f.s.nodes {
		im, err := n.vol.OpenImage(ctx, f.name)
		f.s.must(err)
		f.ims = append(f.ims, im)
	}
}

func (f *byteFile) close() {
	f.s.t.Helper()
	for _, im := range f.ims {
		f.s.must(im.Close(ctx))
	}
}

// randomOffset returns an offset up to limit, aligned to a byte, a sector or a block.
func (f *byteFile) randomOffset(limit int) int {
	unit := []int{1, 512, 4096}[f.rng.IntN(3)]
	return f.rng.IntN(limit/unit+1) * unit
}

// write writes adjacent pieces from all nodes at once.
func (f *byteFile) write(meanwhile func()) {
	f.s.t.Helper()
	off := f.randomOffset(min(len(f.want)+3000, byteSize))
	if f.rng.IntN(4) == 0 {
		off = len(f.want) // append
	}
	errs := make([]error, len(f.s.nodes))
	var all sync.WaitGroup
	for _, i := range f.rng.Perm(len(f.s.nodes)) {
		at, end := off, off+1+f.rng.IntN(1500)
		if f.rng.IntN(2) == 0 {
			end = (at/512 + 1 + f.rng.IntN(20)) * 512
		}
		off = end
		p := make([]byte, end-at)
		for k := range p {
			p[k] = byte(f.rng.Uint32()) | 1
		}
		f.want = append(f.want, make([]byte, max(0, end-len(f.want)))...)
		copy(f.want[at:], p)
		f.record("%s writes %d to %d", f.s.nodes[i].name, at, end)
		all.Go(func() { errs[i] = f.s.nodes[i].put(f.ims[i], p, int64(at)) })
	}
	meanwhile()
	all.Wait()
	f.s.must(errors.Join(errs...))
}

func (f *byteFile) resize(size int64) {
	f.s.t.Helper()
	f.record("size %d", size)
	f.s.must(f.s.nodes[f.rng.IntN(len(f.s.nodes))].vol.Resize(ctx, f.name, size, true))
	if grown := int(size) - len(f.want); grown > 0 {
		f.want = append(f.want, make([]byte, grown)...)
	}
	f.want = f.want[:size:size]
}

// shrink truncates the file, which requires that no node has it open.
func (f *byteFile) shrink() {
	f.s.t.Helper()
	f.close()
	f.resize(int64(f.randomOffset(len(f.want)) % (len(f.want) + 1)))
	f.open()
}

func (f *byteFile) discard() {
	f.s.t.Helper()
	from := f.rng.IntN(len(f.want)/512+1) * 512
	n := min(f.rng.IntN(40)*512, (len(f.want)-from)/512*512)
	if n <= 0 {
		return
	}
	f.s.must(f.ims[f.rng.IntN(len(f.ims))].Discard(int64(from), int64(n)))
	clear(f.want[from:][:n])
	f.record("discard %d to %d", from, from+n)
}

// clone shares the file's blocks, if the file system supports that.
func (f *byteFile) clone() {
	f.s.t.Helper()
	f.clones++
	f.record("clone")
	err := f.s.nodes[0].vol.Clone(ctx, f.name, fmt.Sprintf("%s-%d", f.name, f.clones))
	if err != nil && !errors.Is(err, coordinator.ErrUnsupported) {
		f.s.t.Fatal(err)
	}
}

// read compares what a node reads.
func (f *byteFile) read(i int, off, size int64) {
	f.s.t.Helper()
	got, err := f.s.nodes[i].get(f.ims[i], off, size)
	want := f.want[min(off, int64(len(f.want))):min(off+size, int64(len(f.want)))]
	if at := firstDifference(got, want); err != nil || at >= 0 {
		f.s.t.Logf("%x\nnot\n%x\nafter %v", got[at:min(at+64, len(got))], want[at:min(at+64, len(want))],
			f.history[max(0, len(f.history)-25):])
		f.s.t.Fatalf("seed %d, round %d: %s reads %d bytes at %d, not %d, other ones from %d on: %v",
			f.seed, f.round, f.s.nodes[i].name, len(got), off, len(want), off+int64(at), err)
	}
}

// firstDifference returns the index of the first byte that differs, or -1.
func firstDifference(a, b []byte) int {
	if bytes.Equal(a, b) {
		return -1
	}
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return i
		}
	}
	return min(len(a), len(b))
}

// checkByPlainMount compares the files through an ordinary mount and runs fsck.
func (s *testSAN) checkByPlainMount(fs filesystem.Type, files map[string][]byte) {
	s.t.Helper()
	for _, n := range s.nodes {
		n.vol.Orphan()
	}
	s.must(s.elected.Handover(ctx))
	s.elected = nil
	loop, err := loopdev.Attach(s.file, s.kind)
	s.must(err)
	check := map[filesystem.Type][]string{filesystem.XFS: {"xfs_repair", "-n", loop.Path},
		filesystem.Ext4: {"e2fsck", "-f", "-n", loop.Path}}[fs]
	if out, err := exec.Command(check[0], check[1:]...).CombinedOutput(); err != nil {
		s.t.Errorf("%v: %v\n%s", check, err, out)
	}
	root, err := loopdev.MountAs(loop.Path, string(fs))
	s.must(err)
	for name, want := range files {
		fd, err := unix.Openat(int(root.Fd()), name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		s.must(err)
		f := os.NewFile(uintptr(fd), name)
		got, err := io.ReadAll(f)
		if at := firstDifference(got, want); err != nil || at >= 0 {
			s.t.Errorf("%s has %d bytes, not %d, other ones from %d on: %v", name, len(got), len(want), at, err)
		}
		s.must(f.Close())
	}
	s.must(errors.Join(root.Close(), loop.Detach()))
}
