package diskfile

import (
	"context"
	"strconv"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/datapath/wire/nbd"
)

// copyThin makes the image of a disk. Tool.measure takes zeroes for data unless they are holes, and devices, tar
// members and preallocated files have no holes. So if the node has no room for that estimate, the data is counted.
func (j *importJob) copyThin(ctx context.Context, tool Tool, disk *sourceDisk, target api.Transfer) (api.Image, error) {
	image, err := j.copy(ctx, tool, disk, target)
	if api.CodeOf(err) != api.Full || target.Thick || disk.read {
		return image, err
	}
	if err := j.recount(ctx, tool, disk, &target); err != nil {
		return api.Image{}, err
	}
	return j.copy(ctx, tool, disk, target)
}

// recount reads a disk, and lowers target.Data to the bytes that are not zeroes. It stops, and leaves the estimate,
// as soon as the data exceeds the volume's free space.
func (j *importJob) recount(ctx context.Context, tool Tool, disk *sourceDisk, target *api.Transfer) error {
	free, err := j.freeSpace(ctx)
	if err != nil {
		return err
	}
	j.notice("counting the data in %s: with its zeroes, it does not fit on the volume", disk.content.name)
	disk.read = true
	counter := &dataCounter{servedContent: &servedContent{content: &fileContent{size: target.Size}}, limit: free}
	if err := counter.serve(counter); err != nil {
		return err
	}
	sink := "driver=raw,file.driver=nbd,file.server.type=fd,file.server.str=" + strconv.Itoa(firstInherited)
	_, err = tool.runOn(ctx, disk, counter.socket,
		"convert", "-n", "--target-is-zero", "-S", strconv.Itoa(streamHole), "--target-image-opts", sink)
	_ = counter.stop(ctx) // the counter reads no file
	counted := counter.bytes.Load()
	if counted > free {
		return ctx.Err()
	}
	target.Data = min(target.Data, counted)
	return wrapToolError(err, "%s was not imported", disk.content.name)
}

// dataCounter is an NBD export that counts and discards what is written.
type dataCounter struct {
	*servedContent
	limit int64
	bytes atomic.Int64
}

func (c *dataCounter) Info() nbd.Info { return nbd.Info{Block: sector} }

func (c *dataCounter) Write(_ context.Context, p []byte, _ int64, _ bool) error {
	if c.bytes.Add(int64(len(p))) > c.limit {
		return unix.ENOSPC
	}
	return nil
}
