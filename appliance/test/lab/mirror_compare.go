package lab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/test/lab/vdisk"
	"lunar/datapath/drbdmeta"
	"lunar/datapath/md"
)

// DataSize returns the size of the volume on a copy's disk, which is followed by metadata.
func (d *LocalDisk) DataSize() (int64, error) {
	for _, size := range d.partitionSizes {
		if superblock, err := md.ReadSuperblock(d.File, size); err == nil {
			return superblock.Size, nil
		}
	}
	superblock, err := md.ReadSuperblock(d.File, d.size)
	if errors.Is(err, md.ErrNoMetadata) && d.Node.cluster.config.DRBD {
		return drbdmeta.DataSize(d.size), nil
	}
	if err != nil {
		return 0, fmt.Errorf("the copy on %s: %w", d.Node.Name, err)
	}
	return superblock.Size, nil
}

// CompareCopies returns an error unless Copies have the same data. A write in flight makes them differ.
func (c *Cluster) CompareCopies() error {
	different, err := c.differentBlocks()
	if err != nil {
		return err
	}
	return c.describeDifferences(different)
}

// AwaitEqualCopies is CompareCopies for a volume in use. Each block must be equal at some moment within limit.
func (c *Cluster) AwaitEqualCopies(limit time.Duration) error {
	different, err := c.differentBlocks()
	if err != nil {
		return err
	}
	for end := time.Now().Add(limit); len(different) > 0 && time.Now().Before(end); {
		time.Sleep(20 * time.Millisecond)
		var left []int64
		here, there := make([]byte, vdisk.HistoryBlock), make([]byte, vdisk.HistoryBlock)
		for _, at := range different {
			if left, err = c.appendDifferences(left, at, here, there); err != nil {
				return err
			}
		}
		different = left
	}
	return c.describeDifferences(different)
}

func (c *Cluster) differentBlocks() (different []int64, err error) {
	first, err := c.Copies[0].DataSize()
	if err != nil {
		return nil, err
	}
	second, err := c.Copies[1].DataSize()
	if err != nil {
		return nil, err
	}
	const chunk = 1 << 20 // divides the size of every mirror
	here, there := make([]byte, chunk), make([]byte, chunk)
	for at := int64(0); at < min(first, second) && err == nil; at += chunk {
		different, err = c.appendDifferences(different, at, here, there)
	}
	return different, err
}

// appendDifferences reads both copies into the buffers, and appends the offset of each block that differs. A block is
// undefined only if both disks have discarded it. If one of them has been written since, the other lacks that write.
func (c *Cluster) appendDifferences(different []int64, at int64, here, there []byte) ([]int64, error) {
	a, b := c.Copies[0], c.Copies[1]
	if _, err := a.File.ReadAt(here, at); err != nil {
		return nil, err
	}
	if _, err := b.File.ReadAt(there, at); err != nil {
		return nil, err
	}
	for i := 0; i < len(here); i += vdisk.HistoryBlock {
		offset, end := at+int64(i), i+vdisk.HistoryBlock
		if !bytes.Equal(here[i:end], there[i:end]) && (!a.IsDiscarded(offset) || !b.IsDiscarded(offset)) {
			different = append(different, offset)
		}
	}
	return different, nil
}

func (c *Cluster) describeDifferences(different []int64) error {
	if len(different) == 0 {
		return nil
	}
	return fmt.Errorf("the copies on %s and %s differ in %d blocks of 4 KiB, first at the bytes %v",
		c.Copies[0].Node.Name, c.Copies[1].Node.Name, len(different), different[:min(len(different), 8)])
}

// checkCopies compares the copies of an ejected volume, and runs a read-only fsck on each.
func (c *Cluster) checkCopies(ctx context.Context) error {
	err := c.CompareCopies()
	for _, d := range c.Copies {
		err = errors.Join(err, d.Device.CheckFileSystem(ctx, c.format))
	}
	return err
}
