package model

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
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
	for _, d := range c.Copies {
		d.Cache.Flush()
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
	size, err := c.Copies[0].DataSize()
	if err != nil {
		return err
	}
	data := io.NewSectionReader(c.Copies[0].File, 0, size)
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

// settleLimit is for the writes that are in flight while the copies are compared.
const settleLimit = 20 * time.Second

// mirrorFaults adds the faults that only a mirror has. The failure of a disk costs a node only its copy.
func mirrorFaults(all []fault, t labtest.Timings) []fault {
	all[slices.IndexFunc(all, func(f fault) bool { return f.name == "path" })].harmless = true
	return append(all,
		fault{name: "link", least: time.Second, most: 3 * t.Lease, harmless: true, serves: true, needsCopy: true,
			begin: cutLink, end: restoreLink},
		fault{name: "replace-disk", most: time.Second, harmless: true, serves: true, needsCopy: true, required: true,
			begin: replaceDisk},
		fault{name: "gates", least: 2 * time.Second, most: 4 * time.Second, needsCopy: true, required: true,
			begin: killGates},
		fault{name: "no-database", least: time.Second, most: 2 * t.Lease, needsCopy: true, required: true,
			begin: failDiskWithoutDatabase, end: restoreDiskAndDatabase, after: allReturned},
		fault{name: "both-off", most: 4 * time.Second, needsCopy: true, required: true,
			begin: powerBothOff, end: returnAlone, after: allReturned},
		fault{name: "resync-power", most: 4 * time.Second, needsCopy: true, required: true,
			begin: duringResync(powerOff), end: endSlowResync},
		fault{name: "resync-gates", least: 2 * time.Second, most: 4 * time.Second, needsCopy: true,
			begin: duringResync(killGates), end: endSlowResync})
}

// replaceDisk moves a node's copy to its other disk.
func replaceDisk(w *worker, n *node) error {
	old, next := n.Disks[0], n.Disks[1]
	if !slices.Contains(w.cluster.Copies, old) {
		old, next = next, old
	}
	request := api.AddMirrorCopy{MirrorDisk: lab.MirrorDisks(next)[0], Force: true}
	if _, err := n.API.ReplaceMirrorDisk(w.ctx, lab.ClusterVolume, request); err != nil {
		return err
	}
	defer w.cluster.NoteReplacement(old, next)
	return lab.Poll(fillLimit, func() error {
		c, err := n.Copy(w.ctx, n.ClusterNode)
		if err == nil && c.Device != next.Path {
			err = fmt.Errorf("the copy on %s is still on %s", n.Name, c.Device)
		}
		return err
	})
}

// fillLimit is for a full resync beside the workers.
const fillLimit = 5 * time.Minute

func killGates(_ *worker, n *node) error   { return n.SignalGates(syscall.SIGKILL) }
func cutLink(w *worker, n *node) error     { return n.CutMirrorLink(w.ctx) }
func restoreLink(w *worker, n *node) error { return n.RestoreMirrorLink(w.ctx) }

func (r *modelRun) harmAll() {
	for _, n := range r.nodes {
		n.harmed = true
	}
}

// failDiskWithoutDatabase takes the database from all nodes, so that the failure cannot be recorded.
func failDiskWithoutDatabase(w *worker, n *node) error {
	w.harmAll()
	for _, o := range w.nodes {
		if err := o.CutDatabase(w.ctx); err != nil {
			return err
		}
	}
	return n.CutPath()
}

func restoreDiskAndDatabase(w *worker, n *node) error {
	err := n.RestorePath()
	for _, o := range w.nodes {
		err = errors.Join(err, o.ReconnectDatabase(w.ctx))
	}
	return err
}

// returnAlone demands that the volume serves from the copy on n, while the other copy's node is still off.
func returnAlone(w *worker, n *node) error {
	other := w.otherCopy(n)
	return w.insist("wait for the volume on one copy", func() error {
		for _, o := range w.nodes {
			if o == other || !o.hasExited() {
				continue
			}
			o.counted = lab.IOCounters{}
			if err := o.Start(w.ctx); err != nil {
				return fmt.Errorf("%w: %w", errSkipped, err)
			}
		}
		if state, reason, err := n.State(w.ctx); err != nil || state != api.Direct {
			return fmt.Errorf("%w: the volume is %s on %s: %s, %w", errSkipped, state, n.Name, reason, err)
		}
		return nil
	})
}

// powerBothOff also takes the majority from the third node.
func powerBothOff(w *worker, n *node) error {
	w.harmAll()
	other := w.otherCopy(n)
	other.Suspend() // so that it does not outlive n
	return errors.Join(n.PowerOff(w.ctx), other.PowerOff(w.ctx))
}

// duringResync causes a second fault on the source or the target of a resync.
func duringResync(second func(*worker, *node) error) func(*worker, *node) error {
	return func(w *worker, n *node) error {
		return inTurn(w.beginSlowResync, func() error { return second(w, n) })
	}
}

func (w *worker) beginSlowResync() error {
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
		})
}

// resyncDelay draws a resync out, by each I/O of its target.
const resyncDelay = 300 * time.Millisecond

func endSlowResync(w *worker, _ *node) (err error) {
	for _, n := range w.nodes {
		err = errors.Join(err, n.SlowPath(0))
	}
	return err
}
