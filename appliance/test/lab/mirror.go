package lab

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab/vdisk"
	"lunar/datapath/drbd"
)

// This file has the clusters without a shared LUN, whose volume is mirrored between local disks.

// DiskConfig describes a local disk.
type DiskConfig struct {
	Size       int64 // bytes
	SectorSize int   // 0 is 512
	WriteCache bool  // it reports a cache, which DRBD mirrors refuse; only ClusterConfig.Caches loses writes
}

// LocalDisk is a disk that only one node has. Its faults are those of vdisk.Disk.
type LocalDisk struct {
	*vdisk.Disk
	Node *ClusterNode
	Path string // in the node's kernel
	// File has the disk's content. Write to it only while the node does not use the disk, and after Cache.Flush.
	File *os.File
	// Cache is nil without ClusterConfig.Caches.
	Cache *vdisk.Cache
	// Device is a path on this machine, for fsck. It may be mounted only while no volume has the disk, and after
	// DropCache.
	Device *Loop

	size int64
}

// localSetUp gives a node what every Debian has and DRBD's tools need. It also shows DRBD's messages on the console.
const localSetUp = "mkdir -p -m 1777 /run/lock\nmkdir -p /var/lib/drbd\necho 7 >/proc/sys/kernel/printk\n"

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
	if !config.WriteCache && cache == nil {
		disk.DropWriteCache()
	}
	dev, err := attach(file, uint32(sectorSize))
	if err != nil {
		return fmt.Errorf("path to %s: %w", name, err)
	}
	d := &LocalDisk{
		Disk: disk, Node: n, Path: fmt.Sprintf("/dev/vd%c", 'a'+len(k.disks)), File: file, size: config.Size,
		Device: &Loop{Path: dev.Name(), File: file.Name(), dev: dev}, Cache: cache,
	}
	c.lab.onClose(d.Device.Close)
	n.Disks = append(n.Disks, d)
	k.disks = append(k.disks, disk)
	return nil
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
		state, _ := n.Host.Shell(brief, kernelState)
		cancel()
		err = fmt.Errorf("%w\n%s:\n%s", err, n.Name, state)
	}
	return err
}

// kernelState prints DRBD's state, the disks' requests in flight, and where DRBD's threads wait.
const kernelState = `set +e; cat /proc/drbd; grep . /sys/block/vd*/inflight
for task in $(pgrep drbd); do echo "$(cat /proc/$task/comm): $(cat /proc/$task/wchan)"; cat /proc/$task/stack; done
cat /proc/interrupts; true`

// CompareCopies returns an error unless the data areas of Copies are equal. A write in flight makes them differ.
func (c *Cluster) CompareCopies() error {
	const (
		chunk = 1 << 20
		block = 4096
	)
	a, b := c.Copies[0], c.Copies[1]
	here, there := make([]byte, chunk), make([]byte, chunk)
	var different []int64
	for at := int64(0); at < drbd.DataSize(min(a.size, b.size)); at += chunk {
		_, errA := a.File.ReadAt(here, at)
		_, errB := b.File.ReadAt(there, at)
		if err := errors.Join(errA, errB); err != nil {
			return err
		}
		for i := 0; i < chunk; i += block {
			if !bytes.Equal(here[i:i+block], there[i:i+block]) {
				different = append(different, at+int64(i))
			}
		}
	}
	if len(different) > 0 {
		return fmt.Errorf("the copies on %s and %s differ in %d blocks of 4 KiB, first at the bytes %v",
			a.Node.Name, b.Node.Name, len(different), different[:min(len(different), 8)])
	}
	return nil
}

// checkCopies compares the copies of an ejected volume, and runs a read-only fsck on each.
func (c *Cluster) checkCopies(ctx context.Context) error {
	err := c.CompareCopies()
	for _, d := range c.Copies {
		err = errors.Join(err, d.Device.CheckFileSystem(ctx, c.format))
	}
	return err
}

// mirrorFilter drops the packets of all mirrors' links in the bridges around a node's kernel.
const mirrorFilter = `table bridge mirror {
	chain cut {
		type filter hook forward priority 0
		tcp dport 7800-7899 drop
		tcp sport 7800-7899 drop
	}
}`

// CutMirrorLink silently loses the node's mirror traffic on all networks, and nothing else. It lasts across boots.
func (n *ClusterNode) CutMirrorLink(ctx context.Context) error {
	_, err := RunInput(ctx, mirrorFilter+"\n", n.Host.command("nft", "-f", "-")...)
	return err
}

// RestoreMirrorLink undoes CutMirrorLink.
func (n *ClusterNode) RestoreMirrorLink(ctx context.Context) error {
	_, err := Run(ctx, n.Host.command("nft", "delete", "table", "bridge", "mirror")...)
	return err
}
