package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// imageChange rewrites 1 % of an image, in runs that do not overlap.
type imageChange struct {
	name   string
	length int64 // of a run
	shift  int64 // of its start from a multiple of length
	bar    figureBar
}

var imageChanges = []imageChange{
	{"aligned runs of 64 KiB", clusterSize, 0, atMost(2)},
	{"unaligned runs of 64 KiB", clusterSize, 5 * smallBlock, noBar},
	{"scattered 4 KiB", smallBlock, 0, noBar},
}

// offsets returns the starts of the runs.
func (c imageChange) offsets(size int64) []int64 {
	places := rand.New(rand.NewPCG(3, uint64(c.shift))).Perm(int((size - c.shift) / c.length))
	offsets := make([]int64, size/100/c.length)
	for i := range offsets {
		offsets[i] = int64(places[i])*c.length + c.shift
	}
	return offsets
}

func (c imageChange) apply(ctx context.Context, im agingImage) error {
	if c.length == smallBlock {
		return im.writeBlocks(ctx, c.offsets(im.size))
	}
	var commands []string
	for _, offset := range c.offsets(im.size) {
		commands = append(commands, fmt.Sprintf("write -q %d %d", offset, c.length))
	}
	return errorOf(lab.QemuIO(ctx, im.url(), commands...))
}

// measureIncrements backs an image up in full, and once more after each change.
func (r *agingRun) measureIncrements(ctx context.Context) error {
	size := r.size / 2
	n, err := r.startNode(ctx, 2*size)
	if err != nil {
		return err
	}
	im, err := n.freshImage(ctx, "saved", size)
	if err != nil {
		return err
	}
	request := api.RunBackup{Volume: lab.ClusterVolume, To: r.lab.Path("backups")}
	if err := os.Mkdir(request.To, 0o700); err != nil {
		return err
	}
	if _, err := n.api.RunBackup(ctx, request); err != nil {
		return err
	}
	for _, change := range imageChanges {
		if err := change.apply(ctx, im); err != nil {
			return err
		}
		run, err := n.api.RunBackup(ctx, request)
		if err != nil {
			return err
		}
		changed := int64(len(change.offsets(size))) * change.length
		if run.Read < changed {
			return fmt.Errorf("%s: the backup read %d bytes, but %d have changed", change.name, run.Read, changed)
		}
		r.table.add("read for 1 % in "+change.name+", %", 100*float64(run.Read)/float64(size), change.bar,
			"%d KiB for %d", run.Read>>10, changed>>10)
	}
	return nil
}
