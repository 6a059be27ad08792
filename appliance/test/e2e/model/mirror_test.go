package model

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/datapath/drbd"
)

// TestModelOnMirror is TestModel on three servers, of which two have a copy of the volume on a local disk.
func TestModelOnMirror(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=mirror runs it")
	}
	seed, duration := settings(t, shortRun)
	r := newRun(t, seed, duration+extraLimit, labtest.FaultTimings(t, patientLease))
	r.mirrored = true
	r.omitted = []string{replaceName} // a mirror's disks are replaced one by one
	r.testModel(duration)
}

// addMirror fills the volume without Lunar. A mirror cannot take over a plain file system, so it is created first, and
// both copies get the same files while it is ejected.
func (r *modelRun) addMirror(fillers []volumeFiller) error {
	c := r.cluster
	client, create := c.Nodes[0].API, c.AddVolumeRequest()
	create.Format = "xfs"
	if _, err := client.AddVolume(r.ctx, create); err != nil {
		return err
	}
	if err := inTurn(r.awaitWholeCopies, func() error { return c.Eject(r.ctx) }, c.Device.DropCache); err != nil {
		return err
	}
	mount, err := r.lab.Mount(c.Device.Path, "before", "xfs", 0)
	if err != nil {
		return err
	}
	for _, fill := range fillers {
		err = errors.Join(err, fill(r.ctx, mount.Path))
	}
	if err := errors.Join(err, mount.Close()); err != nil {
		return err
	}
	data := io.NewSectionReader(c.Copies[0].File, 0, drbd.DataSize(volumeSize))
	if _, err := io.Copy(io.NewOffsetWriter(c.Copies[1].File, 0), data); err != nil {
		return err
	}
	_, err = client.AddVolume(r.ctx, c.AddVolumeRequest())
	return err
}

func (r *modelRun) awaitWholeCopies() error { return r.cluster.AwaitCurrent(r.ctx, patience) }

// servesMirror demands two current copies, and that all nodes but the coordinator redirect.
func (r *modelRun) servesMirror(ctx context.Context, n *node) error {
	v, err := n.API.Volume(ctx, lab.ClusterVolume)
	if err != nil {
		return err
	}
	want := api.Redirected
	if v.Coordinator == n.Name {
		want = api.Direct
	}
	if v.State != want || v.Coordinator == "" {
		return fmt.Errorf("%s is %s: %s", v.Name, v.State, v.Reason)
	}
	return r.cluster.CheckCurrent(ctx)
}

// otherCopy returns the node with a copy that is not n.
func (r *modelRun) otherCopy(n *node) *node {
	i := slices.IndexFunc(r.cluster.Copies, func(d *lab.LocalDisk) bool { return d.Node != n.ClusterNode })
	return r.nodes[slices.Index(r.cluster.Nodes, r.cluster.Copies[i].Node)]
}

// mirrorFaults are the faults that only a mirror has.
func mirrorFaults(t labtest.Timings) []fault {
	return []fault{
		{name: "link", least: time.Second, most: 3 * t.Lease, harmless: true, serves: true, needsCopy: true,
			begin: cutLink, end: restoreLink},
		{name: "both-off", most: 4 * time.Second, needsCopy: true, begin: powerBothOff, after: allReturned},
		{name: "resync-power", most: 4 * time.Second, needsCopy: true, begin: powerOffDuringResync, end: endSlowResync},
	}
}

func cutLink(w *worker, n *node) error     { return n.CutMirrorLink(w.ctx) }
func restoreLink(w *worker, n *node) error { return n.RestoreMirrorLink(w.ctx) }

// powerBothOff also takes the majority from the third node.
func powerBothOff(w *worker, n *node) error {
	for _, o := range w.nodes {
		o.harmed = true
	}
	other := w.otherCopy(n)
	other.Suspend() // so that it does not outlive n
	return errors.Join(n.PowerOff(w.ctx), other.PowerOff(w.ctx))
}

// powerOffDuringResync powers the source or the target of a resync off.
func powerOffDuringResync(w *worker, n *node) error {
	source, err := w.coordinator()
	if err != nil {
		return err
	}
	target := w.otherCopy(source)
	awaitCopy := func(what string, ready func(api.MirrorCopy) bool) error {
		return w.query("wait until a copy "+what, func(ctx context.Context) error {
			c, err := source.Copy(ctx, target.ClusterNode)
			if err == nil && !ready(c) {
				err = fmt.Errorf("%+v", c)
			}
			return err
		})
	}
	return inTurn(
		func() error { return cutLink(w, target) },
		func() error { return awaitCopy("is stale", func(c api.MirrorCopy) bool { return !c.Complete }) },
		func() error { return w.pass(3 * time.Second) },
		func() error { return target.SlowPath(resyncDelay) },
		func() error { return restoreLink(w, target) },
		func() error {
			return awaitCopy("catches up", func(c api.MirrorCopy) bool { return c.State == api.CopyResyncing || c.Complete })
		},
		func() error { return powerOff(w, n) })
}

// resyncDelay draws a resync out, by each I/O of its target.
const resyncDelay = 300 * time.Millisecond

func endSlowResync(w *worker, _ *node) (err error) {
	for _, n := range w.nodes {
		err = errors.Join(err, n.SlowPath(0))
	}
	return err
}
