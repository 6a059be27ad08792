package coordinator_test

import (
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

var delegatedWindow = layout.Range{Len: 3 * mib}

// templateWithClone returns a template and its clone, both open on another node.
func templateWithClone(t *testing.T, remoteDelegations bool) (template, clone *attachedImage) {
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}),
		coordinator.Options{Epoch: 1, Quiet: time.Hour, RemoteDelegations: func() bool { return remoteDelegations }})
	template = v.image(t, "template", delegatedWindow.Len)
	template.write(t, pattern(int(delegatedWindow.Len), 1), 0)
	if err := v.Clone(ctx, v.meta(), "template", "clone"); err != nil {
		t.Fatal(err)
	}
	return template, v.attach(t, "clone")
}

// delegated requests delegations for a holder, and returns them.
func (v *volume) delegated(t *testing.T, call protocol.Call, id protocol.HolderID) *layout.Layout {
	t.Helper()
	v.Settle()
	answer, err := v.Delegate(ctx, call, id, delegatedWindow)
	if err != nil {
		t.Fatal(err)
	}
	l, err := layout.New(delegatedWindow.Len, answer.Extents)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func TestDelegationLeavesOutOwnAndKeptBlocks(t *testing.T) {
	_, clone := templateWithClone(t, true)
	v := clone.v
	clone.write(t, pattern(mib, 2), 0)
	if at, err := v.CompareAndWrite(ctx, clone.call, make([]byte, 512), make([]byte, 512), mib, false); at < 0 {
		t.Fatal("want a miscompare, which leaves the block shared:", err)
	}
	l := v.delegated(t, clone.call, clone.id)
	if e, _ := l.At(2 * mib); l.Bytes(layout.Shared) != mib || e.State != layout.Shared {
		t.Errorf("%d bytes are delegated; the last region begins with %v", l.Bytes(layout.Shared), e)
	}
}

func TestDelegationToOtherNodesMustBeAllowed(t *testing.T) {
	_, clone := templateWithClone(t, false)
	v := clone.v
	if answer, err := v.Delegate(ctx, clone.call, clone.id, delegatedWindow); !answer.Futile || answer.Extents != nil {
		t.Errorf("%+v, %v", answer, err)
	}
	local := v.attachLocal(t, "clone")
	if n := v.delegated(t, local.call, local.id).Bytes(layout.Shared); n != delegatedWindow.Len {
		t.Errorf("%d bytes are delegated to this node", n)
	}
}

func TestDelegationMemoryIsReturned(t *testing.T) {
	before := coordinator.DelegationMemory()
	_, clone := templateWithClone(t, true)
	clone.v.delegated(t, clone.call, clone.id)
	if coordinator.DelegationMemory() <= before {
		t.Error("the delegations are not counted")
	}
	if err := clone.v.Detach(ctx, clone.call, clone.id); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the memory's return", func() bool { return coordinator.DelegationMemory() == before })
}

// DelegatedStays: the blocks are writable in the coordinator's layout, but they are still delegated.
func TestDelegationOutlastsTheSharing(t *testing.T) {
	template, clone := templateWithClone(t, true)
	v, local := clone.v, clone.v.attachLocal(t, "clone")
	v.delegated(t, clone.call, clone.id)
	template.write(t, pattern(int(delegatedWindow.Len), 2), 0)
	if err := v.FindUnsharedWithoutRecall(clone.call); err != nil {
		t.Fatal(err)
	}
	isWritable := func(l *layout.Layout) bool { return l.Is(layout.Range{Off: mib, Len: mib}, layout.State.Writable) }
	if isWritable(local.layout()) && clone.recalled() == 0 {
		t.Error("this node may write delegated blocks")
	}
	if isWritable(clone.granted(t, mib)) && clone.recalled() == 0 {
		t.Error("another node may write delegated blocks")
	}
	if clone.write(t, pattern(4096, 3), 0); clone.recalled() == 0 {
		t.Error("a delegated block was overwritten without a recall")
	}
	eventually.True(t, "writable blocks", func() bool { // the search gives up a recall that takes long
		if err := v.GrantByExtents(clone.call); err != nil {
			t.Fatal(err)
		}
		return isWritable(local.layout()) && isWritable(clone.granted(t, mib))
	})
}
