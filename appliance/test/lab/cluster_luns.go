package lab

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// OtherVolume is the name that tests give the volume on the other LUN.
const OtherVolume = "Volume2"

// otherLUN is the LUN that ClusterConfig.OtherSize adds.
type otherLUN struct {
	file  *os.File
	paths []*Loop // of the nodes
}

// attachLUNs makes the LUNs, and returns the nodes' paths to the first.
func (c *Cluster) attachLUNs() (paths []*Loop, err error) {
	if paths, err = c.attachFirstLUN(); err != nil {
		return nil, err
	}
	for i := range c.config.MoreLUNs {
		file, err := c.newLUN(fmt.Sprint("lun-", i), c.config.Size)
		if err != nil {
			return nil, err
		}
		c.moreLUNs = append(c.moreLUNs, file)
	}
	if len(c.moreLUNs) > 0 && !c.config.OwnKernels {
		if err := c.attachMorePaths(); err != nil {
			return nil, err
		}
	}
	if c.config.OtherSize == 0 {
		return paths, nil
	}
	if c.other.file, err = c.newLUN("other-lun", c.config.OtherSize); err != nil {
		return nil, err
	}
	c.other.paths, c.OtherDevice, err = c.attachPaths(c.other.file, otherDisk)
	return paths, err
}

// attachFirstLUN makes the volume's LUN. With Mirror there is none, and the paths name the nodes' own disks.
func (c *Cluster) attachFirstLUN() (paths []*Loop, err error) {
	if c.config.Mirror {
		for range c.config.Nodes {
			paths = append(paths, &Loop{Path: lunDisk})
		}
		return paths, nil
	}
	if c.lun, err = c.newLUN("lun", c.config.Size); err != nil {
		return nil, err
	}
	paths, c.Device, err = c.attachPaths(c.lun, lunDisk)
	return paths, err
}

func (c *Cluster) newLUN(name string, size int64) (file *os.File, err error) {
	switch {
	case c.config.FixedSubnet != 0: // the identity of a loop device derives from the name of its file
		file, err = namedMemoryFile(fmt.Sprintf("lunar-fixed-%d-%s", c.config.FixedSubnet, name), size)
	case c.config.Disk:
		file, err = c.lab.diskFile(name, size, c.config.Sparse)
	case c.config.Sparse:
		file, err = newMemoryFile(size)
	default:
		file, err = memoryFile(size)
	}
	if err != nil {
		return nil, fmt.Errorf("LUN: %w", err)
	}
	c.lab.onClose(file.Close)
	return file, nil
}

// LUN returns the file behind the volume's disk, which the lab closes. Write to it only while no node has the volume.
func (c *Cluster) LUN() *os.File { return c.lun }

// attachPaths creates paths to one file: one for each node and a spare. A kernel of its own knows it as disk.
func (c *Cluster) attachPaths(file *os.File, disk string) (paths []*Loop, spare *Loop, err error) {
	loops := make([]*Loop, c.config.Nodes+1)
	for i := range loops {
		if c.config.OwnKernels && i < c.config.Nodes {
			loops[i] = &Loop{Path: disk}
			continue
		}
		dev, err := attach(file, 512)
		if err != nil {
			return nil, nil, fmt.Errorf("path to the LUN: %w", err)
		}
		loops[i] = &Loop{Path: dev.Name(), File: file.Name(), dev: dev}
		c.lab.onClose(loops[i].Close)
	}
	return loops[:c.config.Nodes], loops[c.config.Nodes], nil
}

// deviceList returns the items of the node's storage.devices.
func (n *ClusterNode) deviceList() string {
	if pattern := n.cluster.config.Devices; pattern != "" {
		return strconv.Quote(pattern)
	}
	var items []string
	for _, path := range append(n.Paths(), n.OtherPath) {
		if path != nil {
			items = append(items, strconv.Quote(path.Path))
		}
	}
	for _, d := range n.Disks {
		if d.Path != n.Path.Path {
			items = append(items, strconv.Quote(d.Path))
		}
	}
	return strings.Join(items, ", ")
}
