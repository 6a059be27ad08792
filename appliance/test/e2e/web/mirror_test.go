package web

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/vdisk"
)

// TestOnMirror creates, maintains and recovers a mirror in the console of one of two servers.
func TestOnMirror(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("needs a kernel for each node: make suite NAME=mirror")
	}
	ctx, l := openLab(t)
	c, err := l.Cluster(ctx, lab.ClusterConfig{
		Nodes: 2, Witness: true, Mirror: true, Size: 512 * mib, Spares: []lab.DiskConfig{{Size: 512 * mib}},
		Extra: fmt.Sprintf("\n[web]\naddress = \"0.0.0.0:%s\"\n", port),
	})
	labtest.Check(t, err)
	first, second := c.Nodes[0], c.Nodes[1]
	_, err = first.CtlInput(ctx, password+"\n", "web", "user", "add", "operator", "--role", "admin")
	labtest.Check(t, err)
	b := &testCluster{Cluster: c, t: t, ctx: ctx, browser: startBrowser(t)}
	p := b.signIn(second, "operator")
	p.awaitText("First steps")

	p.navigate("setup?step=cluster")
	p.awaitText("Storage without a SAN")
	p.screenshotVariants("mirror-setup")
	p.clickButtons("New mirrored volume …")
	p.awaitText("Second disk")
	p.screenshotVariants("mirror-new")
	p.clickButtons("Create")
	p.awaitText(lab.ClusterVolume + " is online")
	labtest.Check(t, c.AwaitCurrent(ctx, pageLimit))
	labtest.Check(t, c.Move(ctx, first))

	p.navigate("volumes")
	p.waitFor("no warning for the secondary", "document.querySelector('.card header .pill.good')")
	p.clickButtons("Verify …", "Start")
	p.awaitText("The verification of " + lab.ClusterVolume + " has started")
	b.awaitMirror("equal copies", func(m *api.Mirror) bool {
		return m.Verification != nil && !m.Verification.Finished.IsZero() && m.Verification.Different == 0
	})
	b.showDamage(p)
	p.clickButtons("Add a copy …")
	p.awaitText("No other node has an unused disk")
	b.replaceDisk(p)
	b.replaceCopy(p)
	b.useStaleCopy(p)
	p.checkNoErrors()
}

func (b *testCluster) awaitMirror(what string, is func(*api.Mirror) bool) {
	b.t.Helper()
	labtest.Check(b.t, lab.Poll(pageLimit, func() error {
		v, err := b.Nodes[1].API.Volume(b.ctx, lab.ClusterVolume)
		if err == nil && !is(v.Mirror) {
			err = fmt.Errorf("waiting for %s: %+v", what, v.Mirror)
		}
		return err
	}))
}

// showDamage lets a verification repair a sector of an image on the second node's disk.
func (b *testCluster) showDamage(p *browserTab) {
	const pattern = 0xa5
	labtest.Check(b.t, b.Export(b.ctx, lab.ClusterImage, lab.ClusterTarget, 8*mib))
	_, err := lab.QemuIO(b.ctx, b.Nodes[0].URL(lab.ClusterTarget), fmt.Sprintf("write -P %d 1M 4k", pattern))
	labtest.Check(b.t, err)
	b.Copies[1].SetBadSector(&vdisk.BadSector{Content: bytes.Repeat([]byte{pattern}, 512)})
	p.awaitNoDialog()
	p.clickButtons("Verify …", "Start")
	p.awaitText("image disk.img (")
	p.awaitText("Its disk has had unreadable sectors")
	p.screenshotVariants("mirror-damage")
}

func (b *testCluster) limitResync(p *browserTab, mibPerSecond int64) {
	p.clickButtons("Resync limit …")
	p.typeInto("bandwidth", fmt.Sprint(mibPerSecond))
	p.clickButtons("Set")
	b.awaitMirror("the limit", func(m *api.Mirror) bool { return m.ResyncLimit == mibPerSecond*mib })
	p.awaitNoDialog()
}

// replaceDisk begins a replacement within a node, and cancels it.
func (b *testCluster) replaceDisk(p *browserTab) {
	b.limitResync(p, 1)
	p.clickButtons("Replace a disk …", "Replace")
	p.awaitText("(replacement)")
	p.awaitText("min left")
	p.screenshotVariants("mirror-replace")
	p.clickButtons("Cancel the replacement …", "Release the new disk")
	b.awaitMirror("the cancellation", func(m *api.Mirror) bool { return m.Replacement == nil })
	p.awaitNoDialog()
}

// replaceCopy removes the second node's copy, and adds its disk again.
func (b *testCluster) replaceCopy(p *browserTab) {
	b.limitResync(p, 2)
	p.clickButtons("Remove a copy …")
	p.choose("node", b.Nodes[1].Name)
	p.clickButtons("Remove")
	p.awaitText("No second copy")
	labtest.Check(b.t, lab.Poll(pageLimit, func() error {
		disks, err := b.Nodes[1].API.Disks(b.ctx)
		isReleased := func(d api.Disk) bool { return d.Path == b.Copies[1].Path && d.State == api.DiskHasData }
		if err == nil && !slices.ContainsFunc(disks, isReleased) {
			err = fmt.Errorf("the removed disk is not offered: %+v", disks)
		}
		return err
	}))
	p.clickButtons("Add a copy …")
	p.choose("disk", b.Nodes[1].Name+":"+b.Copies[1].Path)
	p.clickButtons("Add")
	p.awaitText("Erase and add")
	p.typeInto("confirm", "erase")
	p.clickButtons("Erase and add")
	p.awaitText("min left")
	p.screenshotVariants("mirror-resync")
	b.limitResync(p, 500)
	labtest.Check(b.t, b.AwaitCurrent(b.ctx, pageLimit))
}

// useStaleCopy loses the first node after the second node's copy has become stale.
func (b *testCluster) useStaleCopy(p *browserTab) {
	first, second := b.Nodes[0], b.Nodes[1]
	labtest.Check(b.t, b.Move(b.ctx, first))
	labtest.Check(b.t, second.CutMirrorLink(b.ctx))
	p.awaitText("Lacks the writes since")
	first.Host.PowerOff()
	b.awaitMirror("the loss of the first node", func(m *api.Mirror) bool { return m.Copies[0].State == api.CopyOffline })
	p.clickButtons("Use a copy …", "Continue")
	p.awaitText("UTC are missing")
	p.screenshotVariants("mirror-use")
	p.typeInto("confirm", lab.ClusterVolume)
	p.clickButtons("Accept the loss")
	p.awaitText(lab.ClusterVolume + " uses the copy on " + second.Name)
}
