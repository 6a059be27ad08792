package coordinator_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// After a crash, the log is replaced and the repair markers stay intact, as after an interrupted xfs_repair -L.
func TestChainIsUnverifiedAfterADiscardedLog(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 1)
	mustSucceed(t, v.SyncAndShutDown())
	v.nextTerm(t)
	v.wantHistory(t, 0, 1)

	mustSucceed(t, v.SyncAndShutDown())
	v.nextTerm(t, func(*coordinator.Options) {
		mustSucceed(t, v.dev.WaitUnused(ctx))
		mustSucceed(t, filesystem.Replay(ctx, v.dev, false))
		mustSucceed(t, exec.Command("xfs_admin", "-U", "generate", v.dev.Path).Run())
	})
	v.wantDamaged(t, "s0", "unclean")

	v.takeSnapshot(t, "later", "a")
	v.attach(t, "a").write(t, pattern(mib, 2), 0)
	mustSucceed(t, v.SyncAndShutDown())
	v.nextTerm(t)
	v.wantSnapshot(t, "later", pattern(mib, 1))
}

// A term of release 0.8 leaves the record of a clean end alone, and a discarded log hides that term.
func TestChainIsUnverifiedAfterAForcedRepair(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 1)
	run := func(args ...string) func(*coordinator.Options) {
		return func(*coordinator.Options) {
			mustSucceed(t, v.dev.WaitUnused(ctx))
			mustSucceed(t, exec.Command(args[0], append(args[1:], v.dev.Path)...).Run())
		}
	}
	v.nextTerm(t, run("xfs_admin", "-U", "generate"))
	v.wantHistory(t, 0, 1)
	v.nextTerm(t, run("xfs_repair", "-L"))
	v.wantDamaged(t, "s0", "unclean")
}

// repairGarbage starts the next term after Lunar's repair of a tree block that reads as a future log sequence number.
// xfs_repair then formats the log. before runs first, on the unmounted volume.
func (v *chainVolume) repairGarbage(t *testing.T, force bool, before func(), changes ...func(*coordinator.Options)) {
	t.Helper()
	repair := func(o *coordinator.Options) {
		mustSucceed(t, v.dev.WaitUnused(ctx))
		before()
		var sector int64
		_, err := fmt.Sscanf(v.editInode(t, "/", "agf 1", "addr cntroot", "daddr"), "current daddr is %d", &sector)
		mustSucceed(t, err)
		v.overwrite(t, bytes.Repeat([]byte{byte(o.Epoch)}, layout.Sector), sector)
		found, err := filesystem.Repair(ctx, v.dev, force, func(string) {})
		mustSucceed(t, err)
		o.Repaired, o.CleanLog = true, found.CleanLog
	}
	v.nextTerm(t, append([]func(*coordinator.Options){repair}, changes...)...)
}

func (v *chainVolume) overwrite(t *testing.T, p []byte, sector int64) {
	t.Helper()
	f, err := os.OpenFile(v.dev.Path, os.O_WRONLY|os.O_SYNC, 0)
	mustSucceed(t, err)
	_, err = f.WriteAt(p, sector*layout.Sector)
	mustSucceed(t, err, f.Close())
}

// logSectors returns the first sector of the unmounted volume's log, and the log's length in sectors.
func (v *chainVolume) logSectors(t *testing.T) (first, n int64) {
	t.Helper()
	var start, blocks, size int64
	out := v.editInode(t, "/", "sb 0", "print logstart logblocks blocksize")
	_, err := fmt.Sscanf(out, "logstart = %d\nlogblocks = %d\nblocksize = %d", &start, &blocks, &size)
	mustSucceed(t, err)
	_, err = fmt.Sscanf(v.editInode(t, "/", fmt.Sprint("fsblock ", start), "daddr"), "current daddr is %d", &first)
	mustSucceed(t, err)
	return first, blocks * size / layout.Sector
}

// filllog.Log commits more than size bytes to the log.
func fillLog(root string, size int64) error {
	const names = 200
	f, err := os.Create(root + "/filler")
	if err != nil {
		return err
	}
	value := make([]byte, 3000)
	for i := int64(0); err == nil && i*int64(len(value)) <= size; i++ {
		value[0] = byte(i / names)
		if err = unix.Fsetxattr(int(f.Fd()), fmt.Sprint("user.", i%names), value, 0); err == nil && i%names == 0 {
			err = f.Sync()
		}
	}
	return errors.Join(err, f.Close(), os.Remove(f.Name()))
}

func TestChainSurvivesALogThatItsRepairFormats(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).withHistory(t, 2)
	var sectors int64
	v.repairGarbage(t, false, func() { _, sectors = v.logSectors(t) })
	v.wantHistory(t, 0, 2)
	v.nextTerm(t)
	v.wantHistory(t, 0, 2)

	v.inRoot(t, func(root string) error { return fillLog(root, sectors*layout.Sector) })
	v.repairGarbage(t, false, func() {}, func(o *coordinator.Options) {
		if o.CleanLog != "-" {
			t.Errorf("the log has not wrapped around: its origin is %q", o.CleanLog)
		}
	})
	v.wantHistory(t, 0, 2)

	// The same repair proves nothing to a mount that does not directly follow it.
	v.repairGarbage(t, false, func() {}, func(o *coordinator.Options) { o.CleanLog = "" })
	v.wantUnverified(t, "s0", pattern(mib, 0))
}

func TestChainIsUnverifiedIfItsRepairHidesADiscardedLog(t *testing.T) {
	t.Parallel()
	discard := func(t *testing.T, v *chainVolume) {
		mustSucceed(t, exec.Command("xfs_repair", "-L", v.dev.Path).Run())
	}
	for name, before := range map[string]func(*testing.T, *chainVolume){
		"forced":    func(*testing.T, *chainVolume) {},
		"discarded": discard,
		"discarded and used": func(t *testing.T, v *chainVolume) {
			discard(t, v)
			m, err := filesystem.Open(v.dev, false)
			mustSucceed(t, err)
			mustSucceed(t, m.SetRepairMarker("other"))
			mustSucceed(t, m.Unmount(ctx, false))
			mustSucceed(t, v.dev.WaitUnused(ctx))
		},
		"zeroed": func(t *testing.T, v *chainVolume) { // by an interrupted xfs_repair -L
			first, n := v.logSectors(t)
			v.overwrite(t, make([]byte, n*layout.Sector), first)
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := newChainVolume(t).withHistory(t, 1)
			v.repairGarbage(t, name == "forced", func() { before(t, v) })
			v.wantUnverified(t, "s0", pattern(mib, 0))
		})
	}
}
