package move

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/datapath/device/loopdev"
)

// lateSnapshots is a move that has swapped, and needs several seconds for the snapshots that were taken last.
type lateSnapshots struct {
	*twoVolumes
	disk  *disk
	moved api.ImageMove
	twins map[string]lab.TwinFile // by the snapshots' names

	lastWrite int64 // the offset of the one MiB that may have been written after the swap
}

// newLateSnapshots takes snapshots as fast as the move can copy them, until that swaps without the last ones.
func newLateSnapshots(t *testing.T) *lateSnapshots {
	skipUnlessLong(t)
	const size = 4 * mib
	c := newTwoVolumes(t, lab.ClusterConfig{})
	d := c.createDisk(first+"/a.img", size, size, "")
	l := &lateSnapshots{twoVolumes: c, disk: d, moved: c.beginSlowly(d.image, other), twins: map[string]lab.TwinFile{}}
	for i := int64(0); l.moved.State == api.MoveCopying; i++ {
		l.lastWrite = i * mib % size
		c.write(d, l.lastWrite, mib)
		name := fmt.Sprint("s", i)
		if _, err := c.TryCtl("snapshot create %s --name %s", d.image, name); err == nil { // or it has just swapped
			l.twins[name], err = d.twin.Copy(c.Ctx, name)
			c.Check(err)
		}
		next := time.Now().Add(time.Second)
		l.moved = c.awaitMove(l.moved, func(m api.ImageMove) bool {
			return m.State != api.MoveCopying || time.Now().After(next)
		})
	}
	if l.moved.State != api.MoveFinishing {
		t.Fatalf("the move is %+v", l.moved)
	}
	return l
}

func (l *lateSnapshots) awaitEnd() api.ImageMove {
	l.T.Helper()
	return l.awaitMove(l.moved, func(api.ImageMove) bool { return false })
}

// compareSnapshots fails unless each snapshot is whole on one volume. It returns their names.
func (l *lateSnapshots) compareSnapshots() (names []string) {
	l.T.Helper()
	for _, volume := range []string{first, other} {
		all, err := l.api.Snapshots(l.Ctx, volume)
		l.Check(err)
		for _, s := range all {
			names = append(names, volume+"/"+s.Path+"@"+s.Name)
			l.Check(l.twins[s.Name].CompareExport(l.Ctx, l.last().Lunard, names[len(names)-1]))
		}
	}
	if len(names) != len(l.twins) {
		l.T.Errorf("of %d snapshots there are %q", len(l.twins), names)
	}
	return names
}

// The image stays at the destination. The snapshots that do not fit stay at the source, and the move says so.
func TestLateSnapshotsFindNoRoom(t *testing.T) {
	l := newLateSnapshots(t)
	l.fill(other, reserve/2)
	l.attentions = append(l.attentions, spaceIsLow)
	m := l.awaitEnd()
	stayed, told := len(l.snapshotsOn(first)), strings.Join(m.Warnings, "\n")
	named := strings.Count(told, "remains on volume "+first+": volume "+other+" is full")
	if m.State != api.MoveDone || named == 0 || (named < stayed) != strings.Contains(told, "further warnings") {
		t.Errorf("the source has %d snapshots after %+v", stayed, m)
	}
	l.serves(l.disk)
	l.finish(append(l.compareSnapshots(), m.To, other+"/filler.img")...)
}

// While the destination's disk is away, the source keeps all that it has. The move goes on when the disk is back.
func TestDestinationDiesAfterSwap(t *testing.T) {
	l := newLateSnapshots(t)
	free := l.free(first)
	for _, n := range l.Nodes {
		l.Check(loopdev.Cut(n.OtherPath.Path))
	}
	m := l.awaitMove(l.moved, func(m api.ImageMove) bool { return m.Waiting != "" })
	if m.State != api.MoveFinishing || len(l.snapshotsOn(first)) != len(l.twins) || l.free(first) > free+slack {
		t.Fatalf("the source has %q, and the move is %+v", l.snapshotsOn(first), m)
	}
	for _, n := range l.Nodes {
		l.Check(loopdev.Restore(n.OtherPath.Path))
	}
	l.disk.image = l.ends(m, api.MoveDone).To
	for _, n := range l.Nodes {
		l.Check(n.AwaitLUN(l.Ctx, l.disk.target))
	}
	l.serves(l.disk)
	l.finish(append(l.compareSnapshots(), m.To)...)
}

// The source's file is all that is left then. It lacks the later writes, so it is an image again only on request.
func TestDestinationIsReplacedAfterSwap(t *testing.T) {
	l := newLateSnapshots(t)
	l.Ctl("target unmap %s 0 --force", l.disk.target)
	r := api.ReplaceVolume{Device: l.last().OtherPath.Path, Erase: true, Force: true}
	_, err := l.api.ReplaceVolume(l.Ctx, other, r)
	l.Check(err)
	if m := l.ends(l.moved, api.MoveFailed); !m.Lost || !strings.Contains(m.Failure, "after the cutover") {
		t.Errorf("the move is %+v", m)
	}
	_, err = l.api.CancelDrain(l.Ctx, first)
	l.Check(err)
	if m := l.ends(l.moved, api.MoveFailed); m.Canceled {
		t.Error("stopping a drain has ended the warning of a stale file")
	}
	l.AwaitVolume(other)
	l.Await("the source's file", func() error { _, err := l.api.Image(l.Ctx, l.disk.image); return err })
	l.compareSnapshots()
	for _, force := range []bool{false, true} {
		_, err = l.api.Map(l.Ctx, l.disk.target, api.Map{Image: l.disk.image})
		if api.CodeOf(err) != api.Refused || !strings.Contains(err.Error(), "lacks the writes") {
			t.Fatalf("mapping the stale file: %v", err)
		}
		_, err = l.api.CancelImageMove(l.Ctx, l.moved.ID, force)
		l.Check(err)
	}
	l.export(l.disk)
	l.write(l.disk, l.lastWrite, mib)
	l.serves(l.disk)
	l.move(l.disk, other)
	l.finish(append(l.compareSnapshots(), l.disk.image)...)
}
