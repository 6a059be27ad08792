package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"text/tabwriter"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/datapath/device/loopdev"
)

// The nodes through which first writes are measured.
const (
	coordinatorNode = "coordinator"
	otherNode       = "other node"
)

// snapshotBench measures a cluster of two nodes, and fio on the XFS of its volume.
type snapshotBench struct {
	benchOptions
	client  string
	cluster *lab.Cluster
	nodes   map[string]*lab.ClusterNode
	mount   string // the coordinator's file system
	direct  bool   // the other node writes by layout
}

func startSnapshotBench(ctx context.Context, o benchOptions, l *lab.Lab, client string) (*snapshotBench, error) {
	b := &snapshotBench{benchOptions: o, client: client, direct: loopdev.OwnKernel()}
	c, err := l.Cluster(ctx, lab.ClusterConfig{Nodes: 2, Size: 3*o.size + 512<<20, Lease: "30s", Profile: "default", Direct: b.direct})
	if err != nil {
		return nil, err
	}
	first := c.Nodes[0]
	_, err = first.API.AddVolume(ctx, api.AddVolume{Device: first.Path.Path, Name: lab.ClusterVolume, Format: "xfs", AllowUnfenced: true})
	if err != nil {
		return nil, err
	}
	coordinator, err := c.Coordinator(ctx)
	if err != nil {
		return nil, err
	}
	unit := o.unit
	if o.snapshot == "holds" {
		unit = 4096 // only single blocks give the image enough extents
	}
	err = errors.Join(overrideUnit(ctx, coordinator.Lunard, unit), coordinator.UseReflinks(ctx, lab.ClusterVolume))
	if err != nil {
		return nil, err
	}
	b.cluster, b.nodes = c, map[string]*lab.ClusterNode{coordinatorNode: coordinator, otherNode: c.Others(coordinator)[0]}
	// A second mount of the same device is a view of the same file system.
	mount, err := l.Mount(coordinator.Path.Path, "volume", "xfs", unix.MS_NOATIME)
	if err != nil {
		return nil, err
	}
	b.mount = mount.Path
	return b, nil
}

// measureSnapshots runs the benchmark that -snapshot names.
func measureSnapshots(ctx context.Context, o benchOptions, l *lab.Lab, client string) error {
	b, err := startSnapshotBench(ctx, o, l, client)
	if err != nil {
		return err
	}
	if o.snapshot == "holds" {
		return b.withImage(ctx, func() error { return b.measureHolds(ctx) })
	}
	return b.compareFirstWrites(ctx)
}

// loads returns the first writes at depths 32 and 1.
func (b *snapshotBench) loads() []Workload {
	all := blockState{into: "shared blocks"}.loads()
	all[0].Size, all[1].Size = b.size, b.size
	return []Workload{all[1], all[0]}
}

// compareFirstWrites gives each writer a new file in each round. They take turns to go first.
func (b *snapshotBench) compareFirstWrites(ctx context.Context) error {
	writers, samples := []string{fioDsync, coordinatorNode, otherNode}, SampleSet{}
	for round := range b.rounds {
		fmt.Fprintf(os.Stderr, "round %d of %d\n", round+1, b.rounds)
		for i := range writers {
			name := writers[(round+i)%len(writers)]
			if err := b.measureWriter(ctx, name, samples); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	results := samples.medians()
	results.print(os.Stdout, b.loads(), writers)
	return b.printRatios(os.Stdout, results)
}

func (b *snapshotBench) measureWriter(ctx context.Context, name string, samples SampleSet) error {
	run := func(image benchImage) error {
		if err := errors.Join(image.fill(ctx), image.snapshot(ctx)); err != nil {
			return err
		}
		for _, load := range b.loads() {
			s, err := image.write(ctx, load, b.seconds)
			if err != nil {
				return err
			}
			samples.add(load, name, s)
		}
		return nil
	}
	if name == fioDsync {
		f := &fioImage{path: filepath.Join(b.mount, "fio.img"), size: b.size, dsync: true}
		return errors.Join(os.WriteFile(f.path, nil, 0o600), os.Truncate(f.path, f.size),
			run(f), os.Remove(f.path), os.Remove(f.path+".snapshot"))
	}
	return b.withImage(ctx, func() error {
		var image benchImage = b.lun(name)
		if b.direct && name == otherNode {
			image = grantedImage{b.lun(name), b.nodes[name]}
		}
		return errors.Join(run(image), b.deleteSnapshot(ctx, "first"))
	})
}

// withImage calls fn while both nodes export a new image.
func (b *snapshotBench) withImage(ctx context.Context, fn func() error) error {
	if err := b.cluster.Export(ctx, lab.ClusterImage, iqn, b.size); err != nil {
		return err
	}
	client := b.nodes[coordinatorNode].API
	if err := errors.Join(fn(), client.DeleteTarget(ctx, iqn, true)); err != nil {
		return err
	}
	return lab.Poll(startLimit, func() error { return client.DeleteImage(ctx, lab.ClusterImage, true) })
}

func (b *snapshotBench) lun(node string) *lunImage {
	n := b.nodes[node]
	return &lunImage{b.client, n.Lunard, n.Export(iqn, 0), b.unit}
}

func (b *snapshotBench) deleteSnapshot(ctx context.Context, name string) error {
	return b.nodes[coordinatorNode].API.DeleteSnapshot(ctx, lab.ClusterVolume+"@"+name, true)
}

// sharedWriteBar applies to the coordinator's first writes with a deep queue, against fio with O_DSYNC.
const sharedWriteBar = 0.8

// printRatios returns an error if the coordinator misses its bar. An emulated machine has none.
func (b *snapshotBench) printRatios(w io.Writer, results MedianTable) (err error) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "\nIOPS ÷ fio-dsync\tnode\tratio\tbar\tresult\t")
	for _, load := range b.loads() {
		for _, node := range []string{coordinatorNode, otherNode} {
			got, want := ratio(results[load][node], results[load][fioDsync]), SpeedBar{}
			if node == coordinatorNode && !b.direct && load.Depth > 1 {
				want.IOPS = sharedWriteBar
			}
			if got.IOPS < want.IOPS {
				err = fmt.Errorf("%s: the bar is missed", load)
			}
			fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t\n", load, node,
				formatRatio(got.IOPS), formatRatio(want.IOPS), want.verdict(got))
		}
	}
	return errors.Join(err, t.Flush())
}

// grantedImage is an image on a node that does its I/O by layout.
type grantedImage struct {
	*lunImage
	holder *lab.ClusterNode
}

// snapshot has the node write directly before the snapshot and read directly after it, as under a
// running machine. Its first writes then need recalls.
func (g grantedImage) snapshot(ctx context.Context) error {
	return errors.Join(g.untilDirect(ctx, true), g.lunImage.snapshot(ctx), g.untilDirect(ctx, false))
}

// untilDirect repeats random I/O until a whole run of it has been direct.
func (g grantedImage) untilDirect(ctx context.Context, write bool) error {
	load := Workload{Write: write, Random: true, Block: 4 << 10, Depth: 32, Connections: 1}
	return lab.Poll(2*startLimit, func() error {
		before, errBefore := g.redirected(ctx)
		s, err := measure(ctx, g.client, g.export, load, 0.5)
		after, errAfter := g.redirected(ctx)
		if err = errors.Join(errBefore, err, errAfter); err != nil {
			return err
		}
		if after > before {
			return fmt.Errorf("%s: %d commands were redirected", load, after-before)
		}
		fmt.Fprintf(os.Stderr, "%s by layout: %.0f IOPS\n", load, s.IOPS)
		return nil
	})
}

// redirected returns the number of reads and writes that the node has redirected.
func (g grantedImage) redirected(ctx context.Context) (uint64, error) {
	v, err := g.holder.API.Volume(ctx, lab.ClusterVolume)
	for _, n := range v.Nodes {
		if n.Node == g.holder.Name {
			return n.RedirectedRead.IOs + n.RedirectedWrite.IOs, err
		}
	}
	return 0, errors.Join(err, fmt.Errorf("node %s does not list itself", g.holder.Name))
}
