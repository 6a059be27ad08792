package drbd

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/device/mapper"
	meta "lunar/datapath/drbdmeta"
	"lunar/internal/eventually"
)

func TestFrontPassesIOOnlyOnThePrimary(t *testing.T) {
	loopdev.NeedsDirect(t)
	for sector, host := range map[uint32]string{512: "127.0.0.1", 4096: "::1"} {
		t.Run(fmt.Sprint(sector), func(t *testing.T) {
			ctx := t.Context()
			a, b := newMirror(t, loopdev.Options{BlockSize: sector}, host)
			front := a.front()
			if size, _ := front.Size(); size != a.size || front.WWID != a.FrontWWID() {
				t.Errorf("the front has %d bytes and the identity %s", size, front.WWID)
			}
			refused(t, write(front, 0, 1), "input/output error")
			refused(t, a.OpenFront(), "must be primary")

			if opened := a.serve(); opened.Path != front.Path {
				t.Errorf("a second front: %s", opened.Path)
			}
			if got := a.front().LogicalBlock; got != int(sector) {
				t.Errorf("the open front has sectors of %d bytes", got)
			}
			if r, isFront := ResourceOfFront(front.Fd()); !isFront || r != a.Resource {
				t.Errorf("ResourceOfFront: %v, %v", r, isFront)
			}
			if r, isFront := ResourceOfFront(openDevice(t, a.disk.Path).Fd()); isFront {
				t.Errorf("the disk is the front of %v", r)
			}
			last := a.size - 4096
			must(t, errors.Join(write(front, 0, 2), write(front, last, 3), front.Discard(0, 1<<20)))
			for _, s := range []*testNode{a, b} {
				if !s.holds(0, 0) || !s.holds(last, 3) {
					t.Errorf("%s lacks the write or the discard", s.VolumeID)
				}
			}
			refused(t, a.Demote(ctx), "held by dm-")

			must(t, errors.Join(a.closeFront(), a.closeFront(), a.Demote(ctx), a.Demote(ctx)))
			refused(t, write(front, 0, 4), "input/output error")
			must(t, write(b.serve(), 0, 5))
			if !a.holds(0, 5) || a.asked.Load()+b.asked.Load() != 0 {
				t.Error("a planned move did not keep both copies current")
			}
			limited, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
			defer cancel()
			refused(t, a.RemoveFront(limited), "in use")
			known.Clear()
			must(t, a.Disconnect(ctx))
		})
	}
}

func TestPrimaryGoesOnAloneOnlyIfTheHelperAgrees(t *testing.T) {
	loopdev.NeedsDirect(t)
	a, b := newPlainMirror(t)
	front := a.serve()
	a.freeze(b)
	frozen := startWrite(t, front, 0, 1)
	a.await("the end of DRBD's attempts", func(s State) bool { return s.Connection == StandAlone })
	if len(frozen) > 0 {
		t.Fatal("a write was acknowledged without the peer, although the helper had refused")
	}
	must(t, errors.Join(a.ResumeIO(t.Context()), <-frozen))
	a.connect(false)
	b.connect(false)
	a.awaitInSync()

	a.agree.Store(true)
	must(t, b.Disconnect(t.Context()))
	must(t, write(front, 0, 2))
	if s := a.state(); s.Suspended || s.PeerDisk != Outdated || s.OutOfSync != 4096 {
		t.Errorf("alone: %+v", s)
	}
	a.await("the end of DRBD's attempts", func(s State) bool { return s.Connection == StandAlone })
	a.connect(false)
	b.connect(false)
	b.awaitInSync()
	if s := b.state(); !b.holds(0, 2) || s.Received != 4096 {
		t.Errorf("after the resync: %+v", s)
	}
}

func TestAbandonThawsOnlyWhatWasInFlight(t *testing.T) {
	loopdev.NeedsDirect(t)
	ctx := t.Context()
	a, b := newPlainMirror(t)
	front := a.serve()
	a.freeze(b)
	frozen := startWrite(t, front, 0, 1)
	r, _ := ResourceOfFront(front.Fd())
	abandoned := make(chan error, 1)
	var later <-chan error
	// Abandon cannot thaw during another change, and must hold new I/O back before it tries.
	must(t, a.change(ctx, func(State) error {
		known.Clear() // the guard knows only the front
		go func() { abandoned <- r.Abandon(ctx) }()
		eventually.True(t, "the closing", func() bool {
			s, err := a.volumeFront().State()
			return err == nil && s.Closing
		})
		a.awaitHold()
		later = startWrite(t, front, 4096, 1)
		return nil
	}))
	must(t, errors.Join(<-abandoned, <-frozen))
	if err := <-later; err == nil || !a.holds(4096, 0) {
		t.Errorf("a later write reached the disk: %v", err)
	}
	if s := a.state(); s.Role != Secondary || s.Suspended || s.Connection != StandAlone {
		t.Errorf("after Abandon: %+v", s)
	}

	refused(t, b.Promote(ctx), "peer is not outdated")
	b.agree.Store(true)
	must(t, write(b.serve(), 8192, 2))

	// Both copies have changed. DRBD heals that only when one is told to yield.
	a.connect(false)
	b.connect(false)
	eventually.True(t, "the split brain", func() bool { return a.standsAlone() || b.standsAlone() })
	must(t, errors.Join(a.Disconnect(ctx), b.Disconnect(ctx), a.Outdate(ctx), a.Outdate(ctx)))
	refused(t, a.Promote(ctx), "UpToDate data")
	a.connect(true)

	// A new secret on the other node revokes that order.
	b.link.Secret += " renewed"
	b.connect(false)
	eventually.True(t, "the failed authentication", func() bool { return a.standsAlone() || b.standsAlone() })
	if s := a.state(); s.Disk != Outdated || !a.holds(0, 1) || !a.holds(8192, 0) {
		t.Errorf("the copy has yielded to a peer with another secret: %+v", s)
	}

	// Connect replaces an attempt that has another secret, or another order.
	must(t, errors.Join(a.Disconnect(ctx), b.Disconnect(ctx)))
	a.connect(true)
	a.link.Secret = b.link.Secret
	a.connect(true)
	if shown, err := drbdsetup(ctx, "show", a.name()); err != nil || !strings.Contains(shown, b.link.Secret) {
		t.Errorf("the attempt has kept its secret: %v\n%s", err, shown)
	}
	must(t, a.Disconnect(ctx))
	a.connect(false)
	a.connect(true)
	b.connect(false)
	a.awaitInSync()
	if !a.holds(0, 0) || !a.holds(8192, 2) {
		t.Error("the stale copy did not yield")
	}
}

func TestAbandonThawsBesideTheTableOfAKilledProcess(t *testing.T) {
	loopdev.NeedsDirect(t)
	a, b := newPlainMirror(t)
	front := a.serve()
	a.freeze(b)
	frozen := startWrite(t, front, 0, 1)
	a.awaitHold()
	table := mapper.Table{Sectors: uint64(a.size / sectorSize), Target: "linear", Parameters: "/dev/drbd1 0"}
	must(t, mapper.Device(a.FrontWWID()).Load(table))
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	refused(t, a.Abandon(ctx), "held by dm-") // the loaded table holds DRBD open, until the guard's next attempt
	must(t, errors.Join(<-frozen, a.Abandon(ctx)))
}

func TestAbandonKeepsAHealthyConnection(t *testing.T) {
	loopdev.NeedsDirect(t)
	a, b := newPlainMirror(t)
	front := a.serve()
	must(t, write(front, 0, 1))
	must(t, errors.Join(b.Abandon(t.Context()), a.Abandon(t.Context())))
	if s := a.state(); s.Role != Secondary || s.Connection != Connected || s.PeerDisk != UpToDate {
		t.Errorf("after Abandon: %+v", s)
	}

	// A freeze without I/O in flight must not outlast the role either.
	a.serve()
	a.freeze(b)
	must(t, a.Abandon(t.Context()))
	if s := a.state(); s.Role != Secondary || s.Suspended {
		t.Errorf("after a freeze: %+v", s)
	}
}

func TestNewProcessAdoptsWhatIsUp(t *testing.T) {
	loopdev.NeedsDirect(t)
	ctx := t.Context()
	a, b := newPlainMirror(t)
	front := a.serve()
	known.Clear()
	if all, err := Resources(t.Context()); err != nil || !slices.Equal(all, []Resource{a.Resource, b.Resource}) {
		t.Errorf("Resources: %v, %v", all, err)
	}
	a.up()
	a.connect(false)
	must(t, write(a.serve(), 0, 1))
	if a.asked.Load() != 0 || !b.holds(0, 1) {
		t.Error("the adoption disturbed the connection")
	}
	refused(t, a.Up(ctx, b.disk.Path, a.size), "another disk")

	_, err := drbdsetup(ctx, "detach", strconv.Itoa(b.Minor))
	must(t, err)
	b.await("the detach", func(s State) bool { return s.Disk == Diskless })
	must(t, write(front, 0, 2))
	b.up()
	b.awaitInSync()
	if !b.holds(0, 2) {
		t.Error("the disk did not catch up")
	}

	known.Clear() // the helper has to find the minor by itself
	a.agree.Store(true)
	must(t, errors.Join(b.Disconnect(ctx), write(front, 0, 3)))
}

func TestRestartedCopyNeedsTheHelperOrForce(t *testing.T) {
	loopdev.NeedsDirect(t)
	ctx := t.Context()
	a, b := newPlainMirror(t)
	must(t, errors.Join(a.Down(ctx), a.Down(ctx), b.Down(ctx)))
	if s := a.state(); s != (State{}) {
		t.Errorf("after Down: %+v", s)
	}
	refused(t, a.Promote(ctx), "not up")
	refused(t, a.Up(ctx, a.disk.Path, a.size-1<<20), "cannot shrink")
	a.up()
	if s := a.state(); s.Disk != Consistent {
		t.Errorf("attached anew: %+v", s)
	}
	refused(t, a.Promote(ctx), "UpToDate data")
	a.agree.Store(true)
	must(t, write(a.serve(), 0, 1))

	b.up()
	must(t, errors.Join(b.Outdate(ctx), b.ForcePromote(ctx), b.Demote(ctx), b.Down(ctx)))
}

func TestDataSizeIsWhatDRBDAccepts(t *testing.T) {
	loopdev.NeedsDirect(t)
	// The metadata of the first disk just fits beside 99 MiB, and that of the second just does not.
	const fits = 99<<20 + meta.LogSize + 2*4096
	for _, size := range []int64{fits, fits - 512, 1<<30 + 512, 100 << 30} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			s := newTestNode(t, 1, size, loopdev.Options{})
			refused(t, s.Up(t.Context(), s.disk.Path, s.size+1<<20), "(111)") // the disk is too small
			s.up()
			if got := number(readAttribute("/sys/block/drbd1/size")) * 512; got != s.size {
				t.Errorf("DRBD has %d bytes, want %d", got, s.size)
			}
			if text, _ := drbdsetup(t.Context(), "show", "1"); !strings.Contains(text, "16381;") {
				t.Errorf("the activity log is too small:\n%s", text)
			}
		})
	}
}

func TestResourcesOfOtherSoftwareAreLeftAlone(t *testing.T) {
	loopdev.NeedsDirect(t)
	ctx := t.Context()
	s := newTestNode(t, 7, diskSize, loopdev.Options{})
	for _, args := range [][]string{{"new-resource", "r0"}, {"new-minor", "r0", "7", "0"}} {
		_, err := drbdsetup(ctx, args...)
		must(t, err)
	}
	defer drbdsetup(ctx, "down", "r0")
	refused(t, Check(ctx), "other software uses DRBD on this machine (resource r0)")
	refused(t, Prepare(ctx, "/run/unused"), "other software")
	refused(t, s.Up(ctx, s.disk.Path, s.size), "belongs to another resource, r0")
	refused(t, s.ForcePromote(ctx), "belongs to another resource, r0")
	must(t, s.Down(ctx))
	if all, err := Resources(t.Context()); len(all) > 0 || err != nil || hasHelper("/run/unused") || !exists("/dev/drbd7") {
		t.Errorf("our resources: %v, %v", all, err)
	}
}

func TestNoLayerOfAMirrorIsAnUnusedDisk(t *testing.T) {
	loopdev.NeedsDirect(t)
	ctx := t.Context()
	s := newTestNode(t, 1, 320<<20, loopdev.Options{})
	disk := openDevice(t, s.disk.Path)
	expectMetadata := func(want bool) {
		t.Helper()
		if has, err := disk.HasMirrorMetadata(); has != want || err != nil {
			t.Errorf("HasMirrorMetadata: %v, %v", has, err)
		}
	}
	expectMetadata(true)
	s.up()
	expectMetadata(true)
	front := s.front()
	for _, path := range []string{s.disk.Path, "/dev/drbd1", front.Path} {
		if slices.Contains(device.Unused(), path) {
			t.Errorf("%s counts as unused", path)
		}
	}
	refused(t, s.CreateMetadata(ctx, s.disk.Path), "held by drbd1")
	refused(t, wipeMetadata(s.disk.Path), "held by drbd1")
	must(t, errors.Join(s.Down(ctx), wipeMetadata(s.disk.Path), wipeMetadata(s.disk.Path)))
	expectMetadata(false)
	refused(t, s.Up(ctx, s.disk.Path, s.size), "No valid meta data")

	// Neither a file system that fills the disk nor older metadata stops a new mirror.
	must(t, exec.Command("mkfs.xfs", "-q", s.disk.Path).Run())
	must(t, errors.Join(s.CreateMetadata(ctx, s.disk.Path), s.CreateMetadata(ctx, s.disk.Path)))
	expectMetadata(true)
	s.up()
}
