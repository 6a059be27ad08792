package mirror

import (
	"errors"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/vdisk"
	"lunar/datapath/md"
)

// enlargement is what each step adds to the disks.
const enlargement = 16 * mib

// growingCluster has its copies on partitions, which the lab can enlarge while they are in use.
type growingCluster struct {
	*testCluster
	size int64 // of each partition
}

// TestGrow enlarges the disks of a mirror, so that md's metadata has to move.
func TestGrow(t *testing.T) {
	skipUnlessLong(t)
	config := twoServers()
	config.Devices = "/dev/vd?1"
	g := &growingCluster{newTestCluster(t, config, 20*time.Minute), 352 * mib}
	g.enlarge()
	g.serve()
	g.run(
		step{"in-use", func(*testCluster) { g.growInUse() }},
		step{"one-copy", func(*testCluster) { g.growOneCopy() }},
		step{"eject", func(*testCluster) { g.ejectEnlarged() }},
		step{"restore", func(*testCluster) { g.restoreFromBeforeGrow() }},
		step{"copy-killed-before-record", func(*testCluster) { g.interrupt(g.secondary(), false) }},
		step{"copy-killed-after-record", func(*testCluster) { g.interrupt(g.secondary(), true) }},
		step{"coordinator-killed-before-record", func(*testCluster) { g.interrupt(g.primary(), false) }},
		step{"coordinator-killed-after-record", func(*testCluster) { g.interrupt(g.primary(), true) }})
	g.ejectAndCheck()
}

func (g *growingCluster) enlarge() {
	g.size += enlargement
	for _, d := range g.Copies {
		g.Check(d.SetPartition(g.Ctx, g.size))
	}
}

// growAndCheck grows the volume over the disks' last enlargement.
func (g *growingCluster) growAndCheck(disks ...*lab.LocalDisk) {
	g.T.Helper()
	_, err := g.Nodes[1].API.GrowVolume(g.Ctx, lab.ClusterVolume)
	g.Check(err)
	g.checkGrown(disks...)
}

func (g *growingCluster) checkGrown(disks ...*lab.LocalDisk) {
	g.T.Helper()
	for _, d := range disks {
		if sb, err := md.ReadSuperblock(d.File, g.size); err != nil || sb.Size != md.DataSize(g.size) {
			g.T.Errorf("the end of the disk on %s has %+v: %v", d.Node.Name, sb, err)
		}
		if _, err := md.ReadSuperblock(d.File, g.size-enlargement); !errors.Is(err, md.ErrNoMetadata) {
			g.T.Errorf("the old superblock on %s is left: %v", d.Node.Name, err)
		}
	}
	// A repeated grow changes nothing, and reports the file system's size.
	grown, err := g.Nodes[0].API.GrowVolume(g.Ctx, lab.ClusterVolume)
	g.Check(err)
	if grown.Before != grown.After || grown.After <= md.DataSize(g.size-enlargement) {
		g.T.Errorf("on disks of %d bytes, a second grow reports %+v", g.size, grown)
	}
}

func (g *growingCluster) growInUse() {
	g.enlarge()
	g.keepingBothCurrent(func() {
		g.pause("a grow on enlarged disks", plannedBar, g.Nodes, func() { g.growAndCheck(g.Copies...) })
	})
}

// interrupt kills a node's lunard while that writes the new superblock, or erases the old one after the record.
func (g *growingCluster) interrupt(victim *lab.ClusterNode, afterRecord bool) {
	primary := g.primary()
	g.enlarge()
	newAt, oldAt := md.LegSize(g.size)-8192, md.LegSize(g.size-enlargement)-8192
	writes := 0 // to the new place, which is first erased and then written
	began := make(chan struct{})
	g.diskOf(victim).Stall(vdisk.Stall{For: 2 * time.Second, Began: began, Match: func(io vdisk.IO) bool {
		if io.Write && io.Offset == newAt {
			writes++
		}
		return writes == 2 && (!afterRecord || io.Write && io.Offset == oldAt)
	}})
	grown := make(chan error, 1)
	go func() {
		_, err := primary.API.GrowVolume(g.Ctx, lab.ClusterVolume)
		grown <- err
	}()
	g.AwaitClosed("the write of a superblock", began)
	g.Kill(victim)
	g.Logf("the interrupted grow has returned: %v", <-grown)
	g.checkCurrentDisks(g.Others(victim)[0])
	g.awaitWhole()
	g.growAndCheck(g.Copies...)
}

func (g *growingCluster) growOneCopy() {
	primary, secondary := g.roles()
	_, err := primary.API.RemoveMirrorCopy(g.Ctx, lab.ClusterVolume, secondary.Name)
	g.Check(err)
	g.enlarge()
	g.pause("a grow of one copy", plannedBar, g.Nodes, func() { g.growAndCheck(g.diskOf(primary)) })
	request := api.AddMirrorCopy{MirrorDisk: lab.MirrorDisks(g.diskOf(secondary))[0], Force: true}
	_, err = primary.API.AddMirrorCopy(g.Ctx, lab.ClusterVolume, request)
	g.Check(err)
}

// restoreFromBeforeGrow restores a database that has the old size, and the old places of the metadata.
func (g *growingCluster) restoreFromBeforeGrow() {
	restore := g.saveDatabase()
	g.enlarge()
	g.growAndCheck(g.Copies...)
	g.settle()
	restore()
	g.awaitWhole()
	g.hosts.start(g.Ctx)
	g.awaitWrites(g.Nodes...)
	g.checkGrown(g.Copies...)
}

// ejectEnlarged shows that disks which were enlarged without a grow are recognized after an eject.
func (g *growingCluster) ejectEnlarged() {
	g.enlarge()
	g.unmapAndEject()
	g.keepingBothCurrent(g.addAgain)
	g.growAndCheck(g.Copies...)
}
