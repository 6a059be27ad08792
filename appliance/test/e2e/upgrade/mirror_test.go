package upgrade

import (
	"fmt"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/vdisk"
	"lunar/datapath/drbdmeta"
	"lunar/internal/limittest"
)

// TestConversionByPackages upgrades one node at a time. The third node stays on 0.8, and is down for the conversion.
func TestConversionByPackages(t *testing.T) {
	m := newOldMirror(t, 3, nil)
	a, b, third := m.a, m.b, m.Nodes[2]
	m.restartAs(m.lab.Bin, b)
	m.awaitCopy(third, b, "stale (this copy is used again once no node runs release 0.8; upgrade n1, n3")
	m.expectWrites(b, m.written.Load())

	m.restartAs(m.oldBin, b) // as after a failed trial
	m.check(m.AwaitCurrent(m.ctx, mirrorWait))
	m.restartAs(m.lab.Bin, b)
	m.awaitWrites()
	before := b.Disks[0].Written()

	m.restartAs(m.lab.Bin, a)
	m.awaitWaiting(b, "upgrade n3")
	use := "volume mirror use " + lab.ClusterVolume + " n2 --accept-loss"
	limittest.Refused(t, b.Script(m.ctx, use), "runs release 0.8")
	if b.Disks[0].Written() != before || !m.mirrorOn(a).Unconverted {
		t.Fatal("the conversion has begun beside a node of 0.8")
	}
	m.stop(third)
	m.awaitWrites()
	m.awaitShortResync(m.b, before)

	m.startAs(m.oldBin, third)
	m.expectWrites(third, m.written.Load())
	m.check(m.AwaitEqualCopies(mirrorWait))
	m.move(a)
	m.check(third.Script(m.ctx, "volume mirror remove "+lab.ClusterVolume+" n2")) // it drops the record's format
	m.await(func() error {
		if got := m.mirrorOn(a); got.Unconverted || len(got.Copies) != 1 {
			return fmt.Errorf("the mirror is %+v", got)
		}
		return nil
	})
	m.awaitWrites()
	m.restartAs(m.lab.Bin, third)
	m.await(func() error {
		return a.Script(m.ctx, "volume mirror add "+lab.ClusterVolume+" n2:"+b.Disks[0].Path+" --force")
	})
	m.verifyBothCopies()
}

// TestConversionAfterABlackout also cuts the power when DRBD's superblock is retired, and md's not yet written.
func TestConversionAfterABlackout(t *testing.T) {
	m := newOldMirror(t, 2, nil)
	m.Blackout()
	m.startAs(m.lab.Bin, m.a, m.Witness)
	m.awaitWaiting(m.a, "the copy on node n2 may have later writes; bring that node and its disk back")

	disk, formatting := m.a.Disks[0], make(chan struct{})
	disk.Stall(vdisk.Stall{For: 5 * time.Second, Began: formatting, Match: func(io vdisk.IO) bool {
		return io.Write && io.Offset < drbdmeta.SuperblockOffset(mirrorSize)
	}})
	m.startAs(m.lab.Bin, m.b)
	select {
	case <-formatting:
	case <-time.After(mirrorWait):
		t.Fatalf("the conversion has not begun: %+v", m.mirrorOn(m.a))
	}
	m.Blackout()
	if found, err := drbdmeta.Read(disk.File, mirrorSize); err != nil || !found.Retired {
		t.Fatalf("the power cut has missed the conversion: %+v, %v", found, err)
	}
	m.startAs(m.lab.Bin, m.Members()...)
	m.verifyBothCopies()
}

// TestConversionWithoutTheOtherNode needs no administrator. That node returns with 0.8, and later goes back to it.
func TestConversionWithoutTheOtherNode(t *testing.T) {
	m := newOldMirror(t, 2, nil)
	a, b := m.a, m.b
	m.check(b.PowerOff(m.ctx))
	m.awaitCopy(a, b, string(api.CopyOffline))
	m.awaitWrites()
	m.restartAs(m.lab.Bin, a)
	m.awaitWrites()

	m.startAs(m.oldBin, b)
	m.expectWrites(b, m.written.Load())
	m.awaitCopy(a, b, string(api.CopyStale))
	m.restartAs(m.lab.Bin, b)
	m.check(m.AwaitCurrent(m.ctx, mirrorWait))

	m.stop(b)
	before := b.Disks[0].Written()
	m.startAs(m.oldBin, b)
	m.awaitCopy(a, b, "it has no mirror metadata")
	m.awaitWrites()
	if b.Disks[0].Written() != before {
		t.Fatal("release 0.8 has written to a converted copy")
	}
	m.restartAs(m.lab.Bin, b)
	m.awaitShortResync(m.b, before)
	m.verifyBothCopies()
}

// TestConversionOfAChosenCopy loses the last node of 0.8, so that an administrator has to use the stale copy.
func TestConversionOfAChosenCopy(t *testing.T) {
	m := newOldMirror(t, 2, nil)
	onBoth := m.written.Load()
	m.restartAs(m.lab.Bin, m.b)
	m.awaitWrites()
	m.stopWriting()
	m.check(m.a.PowerOff(m.ctx))
	m.awaitWaiting(m.b, "only the copy on node n1 is current; bring that node and its disk back")
	use := "volume mirror use " + lab.ClusterVolume + " n2"
	limittest.Refused(t, m.b.Script(m.ctx, use), "--accept-loss")
	m.check(m.b.Script(m.ctx, use+" --accept-loss"))
	m.expectWrites(m.b, onBoth)

	m.written.Store(onBoth)
	m.startWriting()
	m.startAs(m.lab.Bin, m.a)
	m.verifyBothCopies()
}

// TestConversionOfEjectedDisks adds the equal copies again, which need no resync.
func TestConversionOfEjectedDisks(t *testing.T) {
	m := newOldMirror(t, 2, nil)
	m.ejectAndUpgrade()
	before := m.b.Disks[0].Written()
	m.addAgain()
	m.awaitShortResync(m.b, before)
	m.verifyBothCopies()
}

// TestConversionOfOneEjectedDisk adds a copy of 0.8 again with a blank disk.
func TestConversionOfOneEjectedDisk(t *testing.T) {
	m := newOldMirror(t, 2, nil)
	m.ejectAndUpgrade()
	blank := m.b.Disks[0].File
	m.check(unix.Fallocate(int(blank.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, mirrorSize))
	m.check(m.b.PowerOff(m.ctx)) // its kernel has cached the disk
	m.startAs(m.lab.Bin, m.b)
	m.addAgain()
	m.verifyBothCopies()
}

func (m *oldMirror) ejectAndUpgrade() {
	m.stopWriting()
	m.check(m.Eject(m.ctx))
	m.stop(m.Members()...)
	m.startAs(m.lab.Bin, m.Members()...)
}

func (m *oldMirror) addAgain() {
	m.await(func() error {
		b, err := m.a.API.Node(m.ctx, m.b.Name)
		if err == nil && !b.Present {
			return fmt.Errorf("node %s is %s", b.Name, b.State)
		}
		return err
	})
	_, err := m.a.API.AddVolume(m.ctx, m.AddVolumeRequest())
	m.check(err)
	_, err = lab.CreateOpenTarget(m.ctx, m.a.API, lab.ClusterTarget)
	m.check(err)
	m.check(lab.MapAsLUN0(m.ctx, m.a.API, lab.ClusterTarget, lab.ClusterImage))
	m.awaitLUN(m.Nodes...)
	m.startWriting()
}
