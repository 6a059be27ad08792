package lab

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab/vdisk"
)

// This file has the clusters without a shared LUN, whose volume is mirrored between local disks.

// DiskConfig describes a local disk.
type DiskConfig struct {
	Size       int64 // bytes
	SectorSize int   // 0 is 512
}

// LocalDisk is a disk that only one node has. Its faults are those of vdisk.Disk.
type LocalDisk struct {
	*vdisk.Disk
	*vdisk.History
	Node *ClusterNode
	Path string // in the node's kernel
	// File has the disk's content. Write to it only while the node does not use the disk, and after Cache.Flush.
	File *os.File
	// Cache is nil with ClusterConfig.DRBD.
	Cache *vdisk.Cache
	// Device is a path on this machine, for fsck. It may be mounted only while no volume has the disk, and after
	// DropCache.
	Device *Loop

	size int64
	// partitionSizes has the sizes that SetPartition has given the disk, the latest first.
	partitionSizes []int64
}

// mirrorSetUp shows md's messages on the console. It loads no module, because lunard has to do that.
const mirrorSetUp = "echo 7 >/proc/sys/kernel/printk\n"

// drbdSetUp gives a node what every Debian has and DRBD's tools need.
const drbdSetUp = "mkdir -p -m 1777 /run/lock\nmkdir -p /var/lib/drbd\n"

// addLocalDisk makes a disk, and appends it to the node's disks and to those of its kernel.
func (n *ClusterNode) addLocalDisk(k *ownKernel, config DiskConfig) error {
	c := n.cluster
	name := fmt.Sprintf("%s-disk-%d", n.Name, len(n.Disks))
	file, err := c.newLUN(name, config.Size)
	if err != nil {
		return err
	}
	sectorSize := cmp.Or(config.SectorSize, 512)
	disk, err := vdisk.ServeSectors(c.lab.Path(name), file, name, sectorSize)
	if err != nil {
		return err
	}
	c.lab.onClose(disk.Close)
	cache, err := c.newCache(name, file, sectorSize)
	if err != nil {
		return err
	}
	disk.SetCache(cache)
	if cache == nil {
		disk.DropWriteCache()
	}
	dev, err := attach(file, uint32(sectorSize))
	if err != nil {
		return fmt.Errorf("path to %s: %w", name, err)
	}
	d := &LocalDisk{
		Disk: disk, History: disk.KeepHistory(), Node: n, Path: fmt.Sprintf("/dev/vd%c", 'a'+len(k.disks)),
		File: file, size: config.Size, Device: &Loop{Path: dev.Name(), File: file.Name(), dev: dev}, Cache: cache,
	}
	c.lab.onClose(d.Device.Close)
	n.Disks = append(n.Disks, d)
	k.disks = append(k.disks, disk)
	return nil
}

// SetPartition makes Path a partition of size bytes at the disk's start, or resizes that while it is in use. The
// partition lasts until the node's kernel ends.
func (d *LocalDisk) SetPartition(ctx context.Context, size int64) error {
	script := `resizepart "${1%1}" 1 $2`
	if len(d.partitionSizes) == 0 {
		script = `addpart "${1%1}" 1 0 $2`
		d.Path += "1"
	}
	d.partitionSizes = slices.Insert(d.partitionSizes, 0, size)
	_, err := d.Node.Host.Shell(ctx, script, d.Path, strconv.FormatInt(size/512, 10))
	return err
}

// SwapDiskNames makes two disks of a node that is off return under each other's name.
func (n *ClusterNode) SwapDiskNames(a, b *LocalDisk) {
	disks := n.Host.own.disks
	i, j := slices.Index(disks, a.Disk), slices.Index(disks, b.Disk)
	disks[i], disks[j] = disks[j], disks[i]
	a.Path, b.Path = b.Path, a.Path
}

// NoteReplacement tells the lab that next holds the copy that old had. Faults of its node's path then concern next.
func (c *Cluster) NoteReplacement(old, next *LocalDisk) {
	c.Copies[slices.Index(c.Copies, old)] = next
	c.Device = c.Copies[0].Device
	next.Node.disk = next.Disk
}

// startWitness starts the node that only votes.
func (c *Cluster) startWitness(ctx context.Context) error {
	i := c.config.Nodes
	n, err := c.newNode(ctx, i, &Loop{Path: noDisk})
	if err != nil {
		return err
	}
	c.Witness = n
	return n.start(ctx, i)
}

// Members returns Nodes and the witness, if there is one.
func (c *Cluster) Members() []*ClusterNode {
	if c.Witness == nil {
		return c.Nodes
	}
	return append(slices.Clone(c.Nodes), c.Witness)
}

// MirrorDisks names disks for api.AddVolume.
func MirrorDisks(disks ...*LocalDisk) (names []api.MirrorDisk) {
	for _, d := range disks {
		names = append(names, api.MirrorDisk{Node: d.Node.Name, Device: d.Path})
	}
	return names
}

// AddVolumeRequest returns the request that makes the cluster's volume of the LUN, or of Copies. It does not format.
func (c *Cluster) AddVolumeRequest() api.AddVolume {
	if c.config.Mirror {
		return api.AddVolume{Name: ClusterVolume, Mirror: MirrorDisks(c.Copies...)}
	}
	return api.AddVolume{Name: ClusterVolume, Device: c.Nodes[0].Path.Path, AllowUnfenced: true}
}

// Copy returns the state of a node's copy of the cluster's volume, as n sees it.
func (n *ClusterNode) Copy(ctx context.Context, of *ClusterNode) (api.MirrorCopy, error) {
	v, err := n.volumeDetail(ctx, ClusterVolume)
	if err != nil {
		return api.MirrorCopy{}, err
	}
	if v.Mirror != nil {
		for i := range v.Mirror.Copies {
			if v.Mirror.Copies[i].Node == of.Name {
				return v.Mirror.Copies[i], nil
			}
		}
	}
	return api.MirrorCopy{}, fmt.Errorf("node %s knows no copy on %s: %+v", n.Name, of.Name, v.Mirror)
}

// CheckCurrent returns an error unless the nodes of Copies report that both are current.
func (c *Cluster) CheckCurrent(ctx context.Context) error {
	for _, d := range c.Copies {
		got, err := d.Node.Copy(ctx, d.Node)
		if err != nil {
			return err
		}
		if got.State != api.CopyCurrent || !got.Complete {
			return fmt.Errorf("the copy on %s is not current: %+v", d.Node.Name, got)
		}
	}
	return nil
}

// AwaitCurrent waits until CheckCurrent succeeds.
func (c *Cluster) AwaitCurrent(ctx context.Context, limit time.Duration) error {
	err := Poll(limit, func() error {
		err := c.CheckCurrent(ctx)
		if err != nil && ctx.Err() == nil {
			time.Sleep(200 * time.Millisecond) // a query takes the nodes' processor time
		}
		return err
	})
	for i := 0; i < len(c.Copies) && err != nil; i++ {
		n := c.Copies[i].Node
		brief, cancel := context.WithTimeout(ctx, 10*time.Second)
		state, _ := n.Host.Shell(brief, MirrorState)
		cancel()
		err = fmt.Errorf("%w\n%s:\n%s", err, n.Name, state)
	}
	return err
}

// MirrorState is a script that prints the state of a node's mirrors, the requests in flight, and where tasks are stuck.
const MirrorState = `set +e; cat /proc/mdstat /proc/drbd 2>/dev/null; grep -v '^ *0 *0$' /sys/block/*/inflight
for task in $(grep -l '^State:.D' /proc/[0-9]*/task/*/status); do cat ${task%status}{comm,stack}; done 2>/dev/null
true`
