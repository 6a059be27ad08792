package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/datapath/device/loopdev"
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

// loads returns the first writes at depths 32 and 1, each on a half of the image.
func (b *snapshotBench) loads() []Workload {
	deep := Workload{Write: true, Once: true, Block: 4 << 10, Depth: 32, Connections: 1, Size: b.size / 2}
	single := deep
	deep.Offset, single.Depth = b.size/2, 1
	return []Workload{deep, single}
}

// sharedWriteBar applies to the coordinator's first writes with a deep queue, against fio with O_DSYNC.
const sharedWriteBar = 0.8

// compareFirstWrites gives each writer a new file for each run. An emulated machine has no bar.
func (b *snapshotBench) compareFirstWrites(ctx context.Context) error {
	report := rowReport{out: os.Stdout}
	printColumns(os.Stdout)
	for _, load := range b.loads() {
		row := benchRow{
			name: fmt.Sprint(load, " into shared blocks"), load: load, mine: coordinatorNode,
			peers: []rowSide{{name: fioDsync}, {name: otherNode}},
			method: func(r rowRun, ctx context.Context) (Sample, error) {
				return b.measureWriter(ctx, r.target.Name, r.load)
			},
		}
		if !b.direct && load.Depth > 1 {
			row.bars = []SpeedBar{rateBar(fioDsync, sharedWriteBar)}
		}
		report.measure(ctx, row, b.rounds, func(name string) (rowRun, error) {
			return rowRun{target: &Target{Name: name}}, nil
		})
	}
	return report.finish()
}

func (b *snapshotBench) measureWriter(ctx context.Context, name string, load Workload) (s Sample, err error) {
	run := func(image benchImage) (err error) {
		if err := image.fill(ctx); err != nil {
			return err
		}
		if err := image.snapshot(ctx); err != nil {
			return err
		}
		s, err = image.write(ctx, load, b.seconds)
		return err
	}
	if name == fioDsync {
		f := &fioImage{path: filepath.Join(b.mount, "fio.img"), size: b.size, dsync: true}
		if err := newSparse(f.path, f.size); err != nil {
			return s, err
		}
		err = errors.Join(run(f), os.Remove(f.path), os.Remove(f.path+".snapshot"))
		return s, err
	}
	err = b.withImage(ctx, func() error {
		var image benchImage = b.lun(name)
		if b.direct && name == otherNode {
			image = grantedImage{b.lun(name), b.nodes[name]}
		}
		return errors.Join(run(image), b.deleteSnapshot(ctx, "first"))
	})
	return s, err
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
	_, err := untilDirect(ctx, g.holder, func() (Sample, error) { return measure(ctx, g.client, g.export, load, 0.5) })
	return err
}
