package filesystem

import (
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
)

// logVolume is an XFS whose terms ask whether its log was discarded.
type logVolume struct{ agedVolume }

func newLogVolume(t *testing.T, path string, mkfs ...string) *logVolume {
	check(t, exec.CommandContext(t.Context(), "mkfs.xfs", append(mkfs, "-q", path)...).Run())
	dev, err := device.Open(path)
	check(t, err)
	t.Cleanup(func() { check(t, dev.Close()) })
	return &logVolume{agedVolume{t: t, dev: dev}}
}

// term mounts the volume, compares LogDiscarded with want, and commits a change.
func (v *logVolume) term(after string, want bool) *Mount {
	v.t.Helper()
	m := v.mount()
	if discarded, err := m.LogDiscarded(""); discarded != want || err != nil {
		v.t.Fatalf("after %s, the log counts as discarded: %t, %v", after, discarded, err)
	}
	check(v.t, unix.Fsetxattr(int(m.root.Fd()), "trusted.lunar.owner", []byte(after), 0))
	check(v.t, SyncFile(m.root))
	return m
}

func (v *logVolume) end(m *Mount, accept, crash bool) {
	v.t.Helper()
	if accept {
		check(v.t, m.AcceptLog())
	}
	if crash {
		check(v.t, m.Shutdown())
	}
	check(v.t, m.Unmount(v.t.Context(), crash))
}

func (v *logVolume) repair(force bool) {
	v.t.Helper()
	_, err := Repair(v.t.Context(), v.dev, force, func(string) {})
	check(v.t, err)
}

func TestLogDiscarded(t *testing.T) {
	for name, mkfs := range map[string][]string{"default": nil, "4K sectors": {"-s", "size=4096"}, "striped": {"-l", "su=128k"}} {
		t.Run(name, func(t *testing.T) {
			v := newLogVolume(t, loopdev.Scratch(t, faultdisk.Size, loopdev.Options{}).Path, mkfs...)
			v.end(v.term("mkfs", false), false, false)
			v.end(v.term("a term of release 0.8", false), false, false)
			v.repair(true)
			v.end(v.term("xfs_repair -L on a volume of release 0.8", true), true, true)
			v.end(v.term("a crash", false), true, false)
			v.repair(false)
			v.end(v.term("a plain repair", false), true, true)
			for range 2 {
				v.repair(true)
				v.end(v.mount(), false, true)
				v.end(v.term("xfs_repair -L and a mount that wrote no record", true), false, true)
				v.end(v.term("a crash before the log was accepted", true), false, false)
				v.end(v.term("a kill before the log was accepted", true), true, true)
			}
			v.end(v.term("the log was accepted", false), true, false)
		})
	}
}

// An interrupted xfs_repair -L has written only what mkfs writes into the log. The kernel refuses that once it meets
// metadata that is newer than the log. The plain repair that follows must not hide the loss.
func TestLogDiscardedByInterruptedRepair(t *testing.T) {
	v := newLogVolume(t, loopdev.Scratch(t, faultdisk.Size, loopdev.Options{}).Path)
	log, err := logRange(v.dev)
	check(t, err)
	empty := AlignedBuffer(int(log.Len))
	_, err = v.dev.ReadAt(empty, log.Off)
	check(t, err)
	v.end(v.term("mkfs", false), true, false)
	_, err = v.dev.WriteAt(empty, log.Off)
	check(t, err)
	if origin, err := readLogOrigin(v.dev); origin != unusedOrigin {
		t.Errorf("the origin is %q: %v", origin, err)
	}
	v.repair(false)
	v.end(v.term("an interrupted repair and a plain one", true), false, true)
	v.end(v.term("a crash before the log was accepted", true), true, true)
	v.end(v.term("the log was accepted", false), true, false)
}

func TestLogSurvivesPowerCutsAndWraps(t *testing.T) {
	disk := faultdisk.New(t)
	v := newLogVolume(t, disk.Path)
	v.end(v.term("mkfs", false), true, false)
	for seed := range uint64(4) {
		m := v.term("a power cut", false)
		check(t, m.AcceptLog())
		disk.Set(t, faultdisk.Faults{CutAt: int(seed) + 1, Seed: seed, WholePages: true})
		for unix.Fsetxattr(int(m.root.Fd()), "user.a", []byte{byte(seed)}, 0) == nil && SyncFile(m.root) == nil {
			check(t, unix.Fremovexattr(int(m.root.Fd()), "user.a"))
		}
		v.end(m, false, true)
		disk.Set(t, faultdisk.Faults{})
	}
	m := v.term("a power cut", false)
	f, err := m.Open("file", unix.O_CREAT|unix.O_RDWR, 0o600)
	check(t, err)
	value := make([]byte, 3000)
	for i, origin := 0, m.logOrigin; origin != noOrigin; i++ {
		for name := range byte(200) {
			value[0] = byte(i)
			check(t, unix.Fsetxattr(int(f.Fd()), "user."+string(rune(0x100+int(name))), value, 0))
		}
		check(t, SyncFile(f))
		origin, err = readLogOrigin(v.dev)
		check(t, err)
	}
	check(t, f.Close())
	v.end(m, false, false)
	v.end(v.term("the log has wrapped around", false), true, false)
	v.repair(true)
	v.end(v.term("xfs_repair -L", true), true, false)
}

func TestUnreadableOriginIsNoDiscard(t *testing.T) {
	disk := faultdisk.New(t)
	v := newLogVolume(t, disk.Path)
	v.end(v.term("mkfs", false), true, false)
	log, err := logRange(v.dev)
	check(t, err)
	first, err := readLogBlock(v.dev, log.Off)
	check(t, err)
	disk.Set(t, faultdisk.Faults{Unreadable: log.Off + first.neighbour(log.Len)})
	origin, err := readLogOrigin(v.dev)
	if origin != unknownOrigin || err != nil {
		t.Fatalf("the origin is %q: %v", origin, err)
	}
	disk.Set(t, faultdisk.Faults{})
	m := v.mount()
	m.logOrigin = origin
	if discarded, err := m.LogDiscarded(""); discarded || err != nil {
		t.Errorf("the log counts as discarded: %t, %v", discarded, err)
	}
	v.end(m, true, false)
	v.end(v.term("a failed read", false), true, false)
}

func FuzzLogOrigin(f *testing.F) {
	f.Add([]byte("XFSB"), []byte{0xfe, 0xed, 0xba, 0xbe}, []byte{})
	f.Fuzz(func(t *testing.T, super, first, next []byte) {
		pad := func(p []byte, n int) []byte { return append(p[:len(p):len(p)], make([]byte, n)...)[:n] }
		if r := xfsLogRange(pad(super, 4096)); r.Off < 0 || r.End() < r.Off {
			t.Errorf("the log is at %+v", r)
		}
		if at := logHeader(pad(first, logBlock)).neighbour(1 << 20); at < 0 || at >= 1<<20 {
			t.Errorf("a block at %d", at)
		}
		if originOf(pad(first, logBlock), pad(next, logBlock)) == "" {
			t.Error("an origin that looks like none stored")
		}
	})
}
