package md

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

// rig is one volume. Its legs are device-mapper devices, which can fail or hold requests, on loop devices.
type rig struct {
	Array
	t      *testing.T
	sector uint32
	copies uint64
}

type testCopy struct {
	Leg
	t        *testing.T
	name     string
	disk     *loopdev.Loop
	diskSize int64
}

func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %v: %v: %s", program, args, err, out)
	}
	return strings.TrimSpace(string(out))
}

func newRig(t *testing.T, sector uint32) *rig {
	if CheckHost() != nil {
		run(t, "modprobe", "-a", "raid1", "dm-dust")
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(run(t, "sh", "-c", "dmesg | tail -40"))
		}
	})
	return &rig{Array: ArrayOf("v"), t: t, sector: sector}
}

// newMirror returns a running array of two equal copies.
func newMirror(t *testing.T) (r *rig, a, b *testCopy) {
	r = newRig(t, 512)
	a, b = r.newCopy(testDisk, 0), r.newCopy(testDisk, 1)
	r.assemble(a, b)
	return r, a, b
}

// newCopy returns a formatted copy. All but the first are remote.
func (r *rig) newCopy(diskSize int64, slot int) *testCopy {
	t := r.t
	r.copies++
	c := &testCopy{t: t, name: fmt.Sprint("leg", r.copies), diskSize: diskSize}
	c.disk = loopdev.Scratch(t, diskSize, loopdev.Options{BlockSize: r.sector, Buffered: true})
	withFile(t, c.disk.Path, func(f *os.File) error {
		return Format(f, Copy{VolumeID: "v", DiskID: r.copies, DiskSize: diskSize, Size: testSize, Slot: slot})
	})
	c.mapper("create", "--table", c.table("linear", c.disk.Path, "0"))
	c.Leg = Leg{"/dev/dm-" + c.mapper("info", "-c", "--noheadings", "-o", "minor"), r.copies > 1}
	t.Cleanup(func() {
		c.mapper("resume")
		r.stop()
		c.mapper("remove")
	})
	return c
}

func (c *testCopy) mapper(command string, args ...string) string {
	c.t.Helper()
	return run(c.t, "dmsetup", append([]string{"--noudevsync", command, c.name}, args...)...)
}

func (c *testCopy) table(target ...string) string {
	return fmt.Sprint("0 ", LegSize(c.diskSize)/sectorSize, " ", strings.Join(target, " "))
}

func (c *testCopy) become(target ...string) {
	c.mapper("load", "--table", c.table(target...))
	c.mapper("resume", "--nolockfs")
}

func (c *testCopy) die()  { c.become("error") }
func (c *testCopy) heal() { c.become("linear", c.disk.Path, "0") }

// rot makes blocks unreadable until they are written.
func (c *testCopy) rot(offsets ...int64) {
	c.become("dust", c.disk.Path, "0", fmt.Sprint(blockSize))
	for _, offset := range offsets {
		c.mapper("message", "0", "addbadblock", fmt.Sprint(offset/blockSize))
	}
	c.mapper("message", "0", "enable")
}

func (c *testCopy) superblock() (s Superblock) {
	c.t.Helper()
	withFile(c.t, c.disk.Path, func(f *os.File) (err error) {
		s, err = ReadSuperblock(f, c.diskSize)
		return err
	})
	return s
}

// holds checks the block at an offset of the bare disk.
func (c *testCopy) holds(offset int64, fill byte) {
	c.t.Helper()
	holds(c.t, c.disk.Path, offset, fill)
}

func withFile(t *testing.T, path string, use func(*os.File) error) {
	t.Helper()
	must(t, tryFile(path, use))
}

func tryFile(path string, use func(*os.File) error) error {
	f, err := os.OpenFile(path, os.O_RDWR|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	return use(f)
}

func write(path string, offset int64, fill byte) error {
	return tryFile(path, func(f *os.File) error {
		_, err := f.WriteAt(filledBuffer(blockSize, fill), offset)
		return err
	})
}

func read(path string, offset int64) ([]byte, error) {
	block := device.AlignedBuffer(blockSize)
	return block, tryFile(path, func(f *os.File) error {
		_, err := f.ReadAt(block, offset)
		return err
	})
}

func holds(t *testing.T, path string, offset int64, fill byte) {
	t.Helper()
	block, err := read(path, offset)
	must(t, err)
	if !bytes.Equal(block, filledBuffer(blockSize, fill)) {
		t.Fatalf("%s has %d at %d, want %d", path, block[0], offset, fill)
	}
}

func (r *rig) assemble(copies ...*testCopy) {
	r.t.Helper()
	var legs []Leg
	for _, c := range copies {
		legs = append(legs, c.Leg)
	}
	must(r.t, r.Assemble(r.t.Context(), legs...))
	r.settle()
}

func (r *rig) stop() {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), eventually.Limit)
	defer cancel()
	must(r.t, r.Stop(ctx))
}

func (r *rig) write(offset int64, fill byte) {
	r.t.Helper()
	must(r.t, write(r.Path(), offset, fill))
}

func (r *rig) remove(c *testCopy) {
	r.t.Helper()
	must(r.t, r.Remove(r.t.Context(), c.Path))
}

// recover adds a copy and waits until it is in sync.
func (r *rig) recover(c *testCopy, how Recovery) {
	r.t.Helper()
	must(r.t, r.Add(c.Leg, how))
	r.settle()
	if !c.superblock().InSync {
		r.t.Fatalf("after its recovery, the copy says %+v", c.superblock())
	}
}

func (r *rig) settle() {
	r.t.Helper()
	eventually.NoError(r.t, "an idle array", func() error {
		if s := r.status(); !s.settled() || s.Action != Idle {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
}

func (r *rig) status() Status {
	r.t.Helper()
	s, err := r.Status()
	must(r.t, err)
	return s
}

func (r *rig) member(c *testCopy) Member {
	r.t.Helper()
	members := r.status().Members
	at := slices.IndexFunc(members, func(m Member) bool { return m.Path == c.Path })
	if at < 0 {
		r.t.Fatalf("%s is not among %+v", c.Path, members)
	}
	return members[at]
}

func (r *rig) has(attribute, want string) {
	r.t.Helper()
	if got, err := r.get(attribute); got != want {
		r.t.Errorf("%s is %q, want %q: %v", attribute, got, want, err)
	}
}

func (c *testCopy) attribute(name string) string {
	return memberPrefix + filepath.Base(c.Path) + "/" + name
}

func (r *rig) watch(c *testCopy) *Watch {
	r.t.Helper()
	w, err := r.Watch(c.Path)
	must(r.t, err)
	r.t.Cleanup(func() { w.Close() })
	return w
}

func (r *rig) check(within Range, want CheckResult) {
	r.t.Helper()
	r.settle()
	got, err := r.Check(r.t.Context(), within)
	if got != want || err != nil {
		r.t.Fatalf("the check of %+v found %+v, want %+v: %v", within, got, want, err)
	}
	r.has("sync_max", "max")
}
