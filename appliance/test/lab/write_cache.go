package lab

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"os"

	"lunar/appliance/test/lab/vdisk"
	"lunar/datapath/device/writecache"
)

// CacheConfig gives a cluster's disks volatile write caches. A node's state disk and local disks lose unflushed writes
// whenever its kernel ends. A shared LUN has one cache for all nodes, and loses them only in a Blackout.
type CacheConfig struct {
	// Seed chooses what each power cut loses.
	Seed uint64
	// Atomic is the size of the aligned blocks that a power cut does not tear. The default is the 4 KiB that the manual
	// demands of disks: XFS cannot replay its log over a torn metadata block. A disk's sectors are never torn.
	Atomic int
}

// CacheLosses counts the unflushed writes that power cuts have discarded.
type CacheLosses struct{ LUNs, LocalDisks, StateDisks writecache.Loss }

func (l CacheLosses) String() string {
	return fmt.Sprintf("discarded by power cuts: on shared LUNs %v, on local disks %v, on state disks %v",
		l.LUNs, l.LocalDisks, l.StateDisks)
}

// newCache returns a cache for the file of a disk, or nil without ClusterConfig.Caches.
func (c *Cluster) newCache(name string, file *os.File, sectorSize int) (*vdisk.Cache, error) {
	config := c.config.Caches
	if config == nil {
		return nil, nil
	}
	// The two copies of a mirror get the same writes, and must not lose the same ones.
	seed := config.Seed ^ uint64(crc32.ChecksumIEEE([]byte(name)))<<32
	cache, err := vdisk.NewCache(file, max(cmp.Or(config.Atomic, 4096), sectorSize), seed)
	if err != nil {
		return nil, fmt.Errorf("cache of %s: %w", name, err)
	}
	c.lab.onClose(cache.Err)
	return cache, nil
}

// cacheLUNs gives each shared LUN its cache.
func (c *Cluster) cacheLUNs() error {
	if c.config.Caches == nil {
		return nil
	}
	if !c.config.OwnKernels {
		return errors.New("volatile caches need OwnKernels")
	}
	c.lunCaches = map[*os.File]*vdisk.Cache{}
	for i, file := range append([]*os.File{c.lun, c.other.file}, c.moreLUNs...) {
		if file == nil {
			continue
		}
		cache, err := c.newCache(fmt.Sprint("LUN ", i), file, 512)
		if err != nil {
			return err
		}
		c.lunCaches[file] = cache
	}
	return nil
}

// serveLUN makes one node's path to a shared LUN.
func (c *Cluster) serveLUN(name string, file *os.File, serial string) (*vdisk.Disk, error) {
	d, err := c.lab.serveDisk(name, file, serial)
	if err != nil {
		return nil, err
	}
	d.SetCache(c.lunCaches[file])
	return d, nil
}

// LUNCache returns the cache of the volume's shared LUN, or nil without ClusterConfig.Caches.
func (c *Cluster) LUNCache() *vdisk.Cache { return c.lunCaches[c.lun] }

// Blackout cuts the power of all members and of the shared LUNs at once. It needs OwnKernels. Start the members side by
// side afterwards, because each waits for a quorum.
func (c *Cluster) Blackout() {
	for _, n := range c.Members() {
		n.Host.Kernel().Suspend() // so that no node reacts to the end of another, or flushes meanwhile
	}
	for _, n := range c.Members() {
		n.Host.PowerOff()
	}
	for _, cache := range c.lunCaches {
		cache.CutPower()
	}
}

// CacheLosses returns what all power cuts have discarded so far.
func (c *Cluster) CacheLosses() (l CacheLosses) {
	if c.config.Caches == nil {
		return l
	}
	for _, cache := range c.lunCaches {
		l.LUNs.Add(cache.Lost())
	}
	for _, n := range c.Members() {
		l.StateDisks.Add(n.stateCache.Lost())
		for _, d := range n.Disks {
			l.LocalDisks.Add(d.Cache.Lost())
		}
	}
	return l
}

// cutCaches cuts the power of the node's own disks.
func (n *ClusterNode) cutCaches() {
	n.stateCache.CutPower()
	for _, d := range n.Disks {
		d.Cache.CutPower()
	}
}
