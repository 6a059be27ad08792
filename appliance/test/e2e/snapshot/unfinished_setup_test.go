package snapshot

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// The image has a block at each stride of its first pieces, and holes elsewhere.
const (
	stride   = 128 << 10
	pieces   = 300 // more than a coordinator shares in one step
	agedSize = 48 * mib
	block    = 4 << 10

	volumeSize = 512 * mib

	never = time.Hour // as a lab.Lab.FinishDelay
)

// agedImage is lab.ClusterImage with many extents, on nodes that finish no reflink snapshot unless somebody waits
// for it.
type agedImage struct {
	t      *testing.T
	ctx    context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab    *lab.Lab
	node   *lab.Lunard // through which the helpers work
	twin   lab.TwinFile
	rounds int
}

func newAgedImage(t *testing.T) *agedImage {
	t.Helper()
	ctx, l := labtest.Open(t, 2*limit, "qemu-io", "qemu-img", "mkfs.xfs", "xfs_repair", "xfs_db", "ip")
	l.FinishDelay = never
	twin, err := l.NewTwin("twin", agedSize)
	labtest.Check(t, err)
	return &agedImage{t: t, ctx: ctx, lab: l, twin: twin}
}

// inCluster serves the image by three nodes. The helpers work through one that does not coordinate.
func (a *agedImage) inCluster() (c *labtest.Cluster, coordinator *lab.ClusterNode) {
	a.t.Helper()
	c = labtest.StartCluster(a.ctx, a.t, a.lab, lab.ClusterConfig{Size: volumeSize})
	a.must(c.Serve(a.ctx, agedSize))
	coordinator = c.CurrentCoordinator()
	a.must(coordinator.UseReflinks(a.ctx, lab.ClusterVolume))
	a.node = c.Others(coordinator)[0].Lunard
	a.fragment()
	return c, coordinator
}

// alone serves the image by a single node.
func (a *agedImage) alone() *lab.Loop {
	a.t.Helper()
	device, err := a.lab.Loop("disk", volumeSize)
	a.must(err)
	a.node, err = a.lab.Lunard(a.ctx, lab.Config{})
	a.must(err)
	_, err = a.node.ServeImage(a.ctx, device.Path, api.FormatSize(agedSize), lab.ClusterTarget)
	a.must(err)
	a.must(a.node.UseReflinks(a.ctx, lab.ClusterVolume))
	a.fragment()
	return device
}

func (a *agedImage) must(err error) { a.t.Helper(); labtest.Check(a.t, err) }

func (a *agedImage) api() *api.Client { return api.NewClient(a.node.Socket) }

func (a *agedImage) url(lun int) string { return a.node.Export(lab.ClusterTarget, lun).URLs[0] }

func (a *agedImage) ctl(line string) string {
	a.t.Helper()
	out, err := a.node.Ctl(a.ctx, strings.Fields(line)...)
	a.must(err)
	return out
}

func (a *agedImage) fragment() {
	a.t.Helper()
	a.must(a.twin.Scatter(a.ctx, a.url(0), 0, stride, pieces, 0))
}

// change overwrites some blocks, writes into holes between them and behind them, and discards one.
func (a *agedImage) change() {
	a.t.Helper()
	a.rounds++
	at := int64(a.rounds) * stride
	a.must(a.twin.Scatter(a.ctx, a.url(0), at, 31*stride, 10, a.rounds))
	a.must(a.twin.Scatter(a.ctx, a.url(0), at+stride/2, 37*stride, 10, a.rounds))
	a.must(a.twin.Do(a.ctx, a.url(0), fmt.Sprintf("write -q -z -u %d 64k", at+20*stride)))
}

// take takes a snapshot that must stay unfinished, changes the image, and returns what the snapshot must have.
func (a *agedImage) take(name string) lab.TwinFile {
	a.t.Helper()
	if out := a.ctl("snapshot create " + lab.ClusterImage + " --name " + name); !strings.Contains(out, "background") {
		a.t.Fatalf("snapshot create has printed %q", out)
	}
	instant, err := a.twin.Copy(a.ctx, name)
	a.must(err)
	a.change()
	a.expectUnfinished(name, true)
	return instant
}

func (a *agedImage) find(name string) (api.Snapshot, bool) {
	a.t.Helper()
	all, err := a.api().Snapshots(a.ctx, lab.ClusterVolume)
	a.must(err)
	if i := slices.IndexFunc(all, func(s api.Snapshot) bool { return s.Name == name }); i >= 0 {
		return all[i], true
	}
	return api.Snapshot{}, false
}

func (a *agedImage) expectUnfinished(name string, want bool) {
	a.t.Helper()
	if s, exists := a.find(name); !exists || s.Unfinished != want {
		a.t.Fatalf("snapshot %s: listed %t, %+v; want unfinished %t", name, exists, s, want)
	}
}

func (a *agedImage) expectContent(image string, want lab.TwinFile) {
	a.t.Helper()
	a.must(want.CompareExport(a.ctx, a.node, image))
}

// expectWhole compares a snapshot, and the image that it was taken of.
func (a *agedImage) expectWhole(name string, want lab.TwinFile) {
	a.t.Helper()
	a.expectContent(lab.ClusterImage+"@"+name, want)
	a.expectContent(lab.ClusterImage, a.twin)
}

// expectUnverified requires that a snapshot has stayed as unverified, and that it is read only on request.
func (a *agedImage) expectUnverified(name string, want lab.TwinFile) {
	a.t.Helper()
	if s, exists := a.find(name); !exists || !s.Unverified {
		a.t.Fatalf("snapshot %s: listed %t, %+v", name, exists, s)
	}
	if err := want.CompareExport(a.ctx, a.node, lab.ClusterImage+"@"+name); err == nil {
		a.t.Error("an unverified snapshot is exported without a request")
	}
	clone := lab.ClusterVolume + "/" + name + ".img"
	a.ctl("image clone " + lab.ClusterImage + "@" + name + " " + clone + " --unverified")
	a.expectContent(clone, want)
	a.ctl("image delete " + clone + " --force")
	a.ctl("snapshot delete " + lab.ClusterImage + "@" + name + " --force")
}
