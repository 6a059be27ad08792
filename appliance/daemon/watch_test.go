package daemon

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/datapath/layout"
	"lunar/internal/eventually"
	"lunar/iscsi/scsi"
)

const (
	aluaChanged      = 0x062A06 // ASYMMETRIC ACCESS STATE CHANGED
	thresholdReached = 0x063807 // THIN PROVISIONING SOFT THRESHOLD REACHED
)

// portGroup returns the first group of REPORT TARGET PORT GROUPS.
func (i *initiator) portGroup() (id uint16, state scsi.AccessState) {
	i.t.Helper()
	r := i.command(cdb16(0xA3, 0x0A, 6, 64), nil, 64)
	if r.status != scsi.Good || len(r.data) < 12 {
		i.t.Fatalf("REPORT TARGET PORT GROUPS: status %v, sense %06x, % x", r.status, r.sense, r.data)
	}
	return binary.BigEndian.Uint16(r.data[6:]), scsi.AccessState(r.data[4] & 0xF)
}

func TestRedirectShowsInALUA(t *testing.T) {
	b := newTestNode(t)
	device := b.disk()
	b.start()
	b.exportImage(device)
	i := login(t, b.portal(), initiatorName, iqn)
	i.clearAttentions()
	for _, step := range []struct {
		on   bool
		want scsi.AccessState
	}{{true, scsi.ActiveNonOptimized}, {false, scsi.ActiveOptimized}} {
		must(t, b.client.RedirectVolume(t.Context(), "Volume1", step.on))
		if seen := i.clearAttentions(); !slices.Equal(seen, []uint32{aluaChanged}) {
			t.Errorf("redirect %v: unit attentions %06x", step.on, seen)
		}
		if id, state := i.portGroup(); id != 1 || state != step.want {
			t.Errorf("redirect %v: group %d is in state %X, want %X", step.on, id, state, step.want)
		}
	}
	b.daemon.parts.monitor.Poll(t.Context(), true)
	if seen := i.clearAttentions(); len(seen) != 0 {
		t.Errorf("nothing changed: unit attentions %06x", seen)
	}
}

// A requested redirection survives a restart, and so does its ALUA state.
func TestRedirectShowsInALUAAfterRestart(t *testing.T) {
	b := newTestNode(t)
	device := b.disk()
	b.start()
	b.exportImage(device)
	must(t, b.client.RedirectVolume(t.Context(), "Volume1", true))
	b.restart()
	i := login(t, b.portal(), initiatorName, iqn)
	i.clearAttentions()
	if _, state := i.portGroup(); state != scsi.ActiveNonOptimized {
		t.Errorf("state %X", state)
	}
}

// A volume that others fill warns the initiators of its thin LUNs.
func TestThresholdIsReported(t *testing.T) {
	b := newTestNode(t)
	device := b.disk()
	b.start()
	b.exportImage(device)
	_, err := b.client.ChangeImage(t.Context(), "Volume1/disk.img", api.ChangeImage{Size: 1 << 30})
	must(t, err)
	i := login(t, b.portal(), initiatorName, iqn)
	b.daemon.parts.monitor.Poll(t.Context(), true)
	i.clearAttentions()
	_, err = b.client.CreateImage(t.Context(), api.CreateImage{Image: "Volume1/fat.img", Size: 330 << 20, Thick: true})
	must(t, err)
	eventually.True(t, "the threshold is told", func() bool { return slices.Contains(i.clearAttentions(), thresholdReached) })
}

// copyList returns EXTENDED COPY's parameter list for one segment of whole blocks.
func copyList(from, to string, blocks uint16) []byte {
	p := make([]byte, 16, 128)
	p[1] = 2 << 3 // discard the status
	binary.BigEndian.PutUint16(p[2:], 64)
	binary.BigEndian.PutUint32(p[8:], 28)
	for _, naa := range []string{from, to} {
		id, _ := hex.DecodeString(naa)
		d := make([]byte, 32)
		d[0], d[4], d[5], d[7], d[30] = 0xE4, 1, 3, byte(len(id)), 2
		copy(d[8:], id)
		p = append(p, d...)
	}
	s := make([]byte, 28)
	s[0], s[3], s[7] = 0x02, 24, 1
	binary.BigEndian.PutUint16(s[10:], blocks)
	return append(p, s...)
}

// TestExtendedCopyBetweenTargets copies to a LUN of another target. The copy shares blocks, and is
// allowed only if the initiator may log in there.
func TestExtendedCopyBetweenTargets(t *testing.T) {
	b := newTestNode(t)
	device := b.disk()
	b.start()
	b.exportImage(device)
	ctx := t.Context()
	const other = iqn + "-2"
	_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/copy.img", Size: 64 << 20})
	must(t, err)
	_, err = b.client.CreateTargetFor(ctx, other, api.AllInitiators)
	must(t, err)
	to, err := b.client.Map(ctx, other, api.Map{Image: "Volume1/copy.img"})
	must(t, err)
	must(t, qemuIO(t, b.portal(), "", "write -P 0x5a 0 1M", "flush"))
	from := b.lun(iqn)

	i := login(t, b.portal(), initiatorName, iqn)
	i.clearAttentions()
	list := copyList(from.NAA, to.NAA, 2048)
	extended := cdb16(0x83, 0, 10, uint32(len(list)))
	must(t, b.client.Allow(ctx, other, "iqn.2026-01.io.lunar:somebody"))
	if r := i.command(extended, list, 0); r.status == scsi.Good {
		t.Error("copied to a LUN that the initiator may not reach")
	}
	must(t, b.client.Allow(ctx, other, initiatorName))
	if r := i.command(extended, list, 0); r.status != scsi.Good {
		t.Fatalf("status %v, sense %06x", r.status, r.sense)
	}
	att, release := b.daemon.parts.volumes.All()[0].Borrow()
	defer release()
	target, err := att.IO.OpenImage(ctx, "copy.img")
	must(t, err)
	defer func() { must(t, target.Close(ctx)) }()
	p := make([]byte, 1<<20)
	_, err = target.ReadAt(p, 0)
	must(t, err)
	shared := target.Layout().Is(layout.Range{Len: 1 << 20}, func(s layout.State) bool { return s == layout.Shared })
	if !bytes.Equal(p, bytes.Repeat([]byte{0x5a}, 1<<20)) || !shared {
		t.Errorf("not copied, or not shared: %v", target.Layout().Extents())
	}
}

// lun returns LUN 0 of a target.
func (b *testNode) lun(target string) api.LUN {
	b.t.Helper()
	targets, err := b.client.Targets(b.t.Context())
	must(b.t, err)
	for _, t := range targets {
		if t.Name == target {
			return t.LUNs[0]
		}
	}
	b.t.Fatalf("no target %s", target)
	return api.LUN{}
}

// A LUN that shrinks under its volume is reported, which explains the initiators' errors.
func TestShrunkDeviceIsReported(t *testing.T) {
	b := newTestNode(t)
	device := b.disk()
	b.start()
	b.exportImage(device)
	reason := func() string {
		v, err := b.client.Volume(t.Context(), "Volume1")
		must(t, err)
		return v.Reason
	}
	setSizeLimit(t, device, 400<<20)
	eventually.True(t, "the alarm", func() bool { return strings.Contains(reason(), "shrank from 512MiB to 400MiB") })
	setSizeLimit(t, device, 0)
	eventually.True(t, "the end of the alarm", func() bool { return reason() == "" })
}

// setSizeLimit makes a loop device smaller than its file. A size of 0 removes the limit.
func setSizeLimit(t *testing.T, path string, size uint64) {
	t.Helper()
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()
	info, err := unix.IoctlLoopGetStatus64(int(f.Fd()))
	must(t, err)
	info.Sizelimit = size
	must(t, unix.IoctlLoopSetStatus64(int(f.Fd()), info))
}

// A volume that goes offline while it is being polled leaves no published path behind. An eject on
// another node would wait for that forever.
func TestPathForgottenDuringPoll(t *testing.T) {
	b := newTestNode(t)
	c, ctx := b.start(), t.Context()
	_, err := c.AddVolume(ctx, api.AddVolume{Device: b.disk(), Format: "xfs"})
	must(t, err)
	n := b.daemon.parts
	v := n.volumes.All()[0]
	att, release := v.Borrow()
	done := make(chan error)
	go func() { done <- b.daemon.parts.failover.TakeOffline(ctx, v, volumes.ReasonEjected) }()
	eventually.True(t, "the volume waits for the look", func() bool {
		att, release := v.TryBorrow()
		release()
		return att == nil
	})
	n.failover.PublishPath(v, att)
	release()
	must(t, <-done)
	m := n.membership.Current()
	m.Session.SetPath("later", true)
	var paths map[string]bool
	eventually.True(t, "what is said later is told", func() bool {
		view, err := m.Elections.View(ctx)
		paths = view.Nodes[b.config.Node.Name].Paths
		return err == nil && paths["later"]
	})
	if _, told := paths[v.ID]; told {
		t.Errorf("the node still tells of its path to a volume that is off line: %v", paths)
	}
}
