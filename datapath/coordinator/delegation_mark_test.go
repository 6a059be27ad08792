package coordinator_test

import (
	"bytes"
	"context"
	"strconv"
	"strings"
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
)

// markedVolume is a volume of cluster c through several terms. Image a shares its first MiB, and has the second alone.
type markedVolume struct {
	*volume
	t       *testing.T
	a       *attachedImage
	allowed atomic.Bool // Options.RemoteDelegations
}

func newMarkedVolume(t *testing.T) *markedVolume {
	t.Helper()
	v := &markedVolume{t: t, volume: &volume{dev: format(t, filesystem.XFS, 400*mib, loopdev.Options{})}}
	v.allowed.Store(true)
	v.mount(1)
	v.a = v.image(t, "a", 2*mib)
	v.a.write(t, pattern(mib, 1), 0)
	must(t, v.Clone(ctx, v.meta(), "a", "b"))
	v.a.write(t, pattern(mib, 2), mib)
	v.expectMark("before a delegation", false)
	v.delegate()
	v.expectMark("after a delegation", true)
	return v
}

func (v *markedVolume) mount(epoch uint64, members ...protocol.NodeID) {
	v.volume = mountWith(v.t, v.dev,
		coordinator.Options{Cluster: "c", Epoch: epoch, Members: members, RemoteDelegations: v.allowed.Load})
}

func (v *markedVolume) delegated() bool {
	v.Settle()
	answer, err := v.Delegate(ctx, v.a.call, v.a.id, layout.Range{Len: 2 * mib})
	must(v.t, err)
	return len(answer.Extents) > 0
}

func (v *markedVolume) delegate() { eventually.True(v.t, "a delegation", v.delegated) }

func (v *markedVolume) crash() {
	must(v.t, v.Shutdown())
	_ = v.Handover(ctx) // the unmount is unclean
}

// hasMark reports whether release 0.8 would refuse the mounted volume. It needs a number as the second word.
func (v *markedVolume) hasMark() bool {
	root, err := v.MountFD()
	must(v.t, err)
	buf := make([]byte, 256)
	n, err := unix.Fgetxattr(int(root.Fd()), ownerAttribute, buf)
	must(v.t, err, root.Close())
	_, err = strconv.ParseUint(strings.Fields(string(buf[:n]))[1], 10, 64)
	return err != nil
}

func (v *markedVolume) expectMark(when string, want bool) {
	v.t.Helper()
	if got := v.hasMark(); got != want {
		v.t.Fatalf("%s, the volume has the mark: %t", when, got)
	}
}

// carries reports whether a Carrier accepts an overwrite of the image's own blocks.
func (v *markedVolume) carries() bool {
	done := make(chan struct{})
	k := v.Carrier(v.a.call, protocol.AnyLane, func([]*protocol.Transfer) { close(done) })
	if len(k.Start([]*protocol.Transfer{{Buf: aligned(pattern(4096, 3)), Off: mib, Write: true}})) > 0 {
		return false
	}
	<-done
	return true
}

// After a crash and a short term, nothing is overwritten until each node has called or is expelled.
func TestMarkDefersOverwrites(t *testing.T) {
	v := newMarkedVolume(t)
	v.crash()
	v.mount(2, "n1", "n2")
	must(t, v.Acknowledge(ctx, "n1", 2), v.Handover(ctx))
	if marks, err := coordinator.PeekMarks(ctx, v.dev); err != nil || marks.Cluster != "c" || marks.Epoch != 2 {
		t.Fatalf("the marks are read as %+v: %v", marks, err)
	}
	v.mount(3, "n1", "n2", "n3")
	v.expectMark("after a short term", true)
	v.a = v.attach(t, "a")
	for _, release := range []func(){
		func() { must(t, v.Acknowledge(ctx, "n1", 3)) },
		func() { v.Expel("n2", 0) },
		func() { _, err := v.ClaimLocks(ctx, "n3", 3, protocol.Claim{}); must(t, err) }, // the barrier still waits
	} {
		if e, _ := v.a.granted(t, mib).At(mib); e.State.Writable() || v.carries() {
			t.Fatalf("an overwrite is granted or carried: %+v", e)
		}
		short, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		err := v.Write(short, v.a.call, pattern(4096, 3), mib, false)
		cancel()
		if err == nil || !bytes.Equal(v.a.read(t, mib, 4096), pattern(4096, 2)) {
			t.Fatalf("a write has not waited: %v", err)
		}
		release()
	}
	limited, cancel := context.WithTimeout(ctx, eventually.Limit)
	defer cancel()
	must(t, v.Write(limited, v.a.call, pattern(4096, 3), mib, false))
	eventually.True(t, "a grant for writing", func() bool {
		v.Settle()
		carried := v.carries()
		e, _ := v.a.layout().At(mib)
		return carried && e.State.Writable()
	})
}

// An orderly end clears the mark, and recalls only the holders that have had a delegation.
func TestHandoverClearsMark(t *testing.T) {
	v := newMarkedVolume(t)
	other := v.attach(t, "b")
	before := v.a.recalled()
	must(t, v.Handover(ctx))
	if got := v.a.recalls[before:]; len(got) != 1 || !got[0].EndsOnlyDelegations() || other.recalled() != 0 {
		t.Errorf("the holder got %+v, and another one %d recalls", got, other.recalled())
	}
	v.mount(2, "n1")
	v.expectMark("after a handover", false)
	if v.a = v.attach(t, "a"); !v.carries() {
		t.Error("an overwrite waits without a mark")
	}
	must(t, v.Acknowledge(ctx, "n1", 2))
	v.delegate()
	must(t, v.Disown())
	v.expectMark("without an owner", true)
	must(t, v.Detach(ctx, v.a.call, v.a.id))
	must(t, v.Close(ctx))
	v.mount(1, "n1")
	v.expectMark("after an eject", false)
}

func TestSilentHolderKeepsMark(t *testing.T) {
	v := newMarkedVolume(t)
	v.a.refuses(protocol.ErrUnreachable)
	v.EndDelegations(ctx)
	if v.delegated() {
		t.Error("a delegation follows EndDelegations")
	}
	must(t, v.Handover(ctx))
	v.mount(2, "n1")
	v.expectMark("after a handover without an answer", true)
}

// The mark survives changes of the chains' token, and the token survives changes of the mark.
func TestOlderMemberClearsMark(t *testing.T) {
	v := newMarkedVolume(t)
	v.newFormat.Store(true)
	_, err := v.Snapshot(ctx, v.meta(), "s", []string{"b"})
	must(t, err)
	v.expectMark("after the first chain", true)
	var numbers []uint64
	v.a.onRecall = func(r protocol.Recall) {
		if r.EndsOnlyDelegations() {
			numbers = append(numbers, r.Number)
		}
	}
	for range 2 {
		v.allowed.Store(false)
		eventually.True(t, "the end of the mark", func() bool { return !v.hasMark() })
		if v.delegated() {
			t.Fatal("a delegation beside an older member")
		}
		v.allowed.Store(true)
		v.delegate()
		v.expectMark("after the member's upgrade", true)
	}
	v.crash()
	if len(numbers) != 2 || numbers[0] == numbers[1] {
		t.Errorf("the recalls have the numbers %v", numbers)
	}
	v.allowed.Store(false)
	v.mount(2, "n1")
	must(t, v.Acknowledge(ctx, "n1", 2))
	eventually.True(t, "the end of an inherited mark", func() bool { return !v.hasMark() })
	if got := v.attach(t, protocol.SnapshotPath("s", "b")).read(t, 0, mib); !bytes.Equal(got, pattern(mib, 1)) {
		t.Error("the snapshot has changed")
	}
}
