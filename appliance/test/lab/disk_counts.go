package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// DiskCounts are what block devices have completed. A busy machine does not distort them.
type DiskCounts struct {
	Reads, Writes, Flushes  int64
	BytesRead, BytesWritten int64
}

// CountRequests returns the requests that the block devices complete, in total, while work runs.
func CountRequests(work func() error, devices ...string) (DiskCounts, error) {
	var c DiskCounts
	if err := c.add(-1, devices); err != nil {
		return c, err
	}
	if err := work(); err != nil {
		return c, err
	}
	err := c.add(1, devices)
	return c, err
}

// BytesRead returns the bytes that the nodes of a cluster with OwnKernels have read from the LUN.
func (c *Cluster) BytesRead() (total int64) {
	for _, n := range c.Nodes {
		total += n.disk.BytesRead()
	}
	return total
}

// add adds a multiple of the devices' totals. The kernel's Documentation/block/stat.rst describes the fields.
func (c *DiskCounts) add(factor int64, devices []string) error {
	const sector, flushField = 512, 15
	for _, device := range devices {
		text, err := os.ReadFile("/sys/block/" + filepath.Base(device) + "/stat")
		if err != nil {
			return err
		}
		var stat []int64
		for field := range strings.FieldsSeq(string(text)) {
			n, err := strconv.ParseInt(field, 10, 64)
			if err != nil {
				return err
			}
			stat = append(stat, factor*n)
		}
		if len(stat) <= flushField {
			return fmt.Errorf("the statistics of %s lack the flushes: %q", device, text)
		}
		c.Reads += stat[0]
		c.BytesRead += stat[2] * sector
		c.Writes += stat[4]
		c.BytesWritten += stat[6] * sector
		c.Flushes += stat[flushField]
	}
	return nil
}
