package volume

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// The methods in this file block. They are for callers off the lanes.

// maxBlocking is the most that one step of ReadAt and WriteAt moves.
const maxBlocking = 1 << 20

// ReadAt fills p from off; the range lies inside the image, in sectors of 512 bytes, the last one
// included.
func (im *Image) ReadAt(p []byte, off int64) (int, error) {
	return im.inChunks(p, off, func(lane int, buf, part []byte, off int64, done func(error)) {
		im.Read(lane, buf, off, func(err error) {
			if err == nil { // else buf has undefined content
				copy(part, buf)
			}
			done(err)
		})
	})
}

// WriteAt stores p at off; the range lies inside the image, in sectors of 512 bytes.
func (im *Image) WriteAt(p []byte, off int64) (int, error) {
	return im.inChunks(p, off, func(lane int, buf, part []byte, off int64, done func(error)) {
		copy(buf, part)
		im.Write(lane, buf, off, false, done)
	})
}

// Sync makes what was written durable.
func (im *Image) Sync() error { return im.runOnLane(im.Flush) }

// Discard gives a range back to the volume.
func (im *Image) Discard(off, n int64) error {
	return im.runOnLane(func(lane int, done func(error)) { im.Unmap(lane, off, n, done) })
}

// runOnLane runs one operation on the next lane, round-robin, and waits for it.
func (im *Image) runOnLane(operation func(lane int, done func(error))) error {
	v := im.v
	lane := int(v.nextLane.Add(1)) % len(v.opts.Lanes)
	result := make(chan error, 1)
	if err := v.opts.Lanes[lane].Post(func() { operation(lane, func(err error) { result <- err }) }); err != nil {
		return fmt.Errorf("image %s: %w", im.path, err)
	}
	return <-result
}

// inChunks transfers p piece by piece through an aligned buffer.
func (im *Image) inChunks(p []byte, off int64, step func(lane int, buf, part []byte, off int64, done func(error))) (n int, err error) {
	pool := im.v.opts.Engine.Pool()
	buf := pool.Get(min(len(p), maxBlocking))
	if buf == nil && len(p) > 0 {
		return 0, fmt.Errorf("image %s: no buffer: %w", im.path, unix.EAGAIN)
	}
	if buf != nil {
		defer pool.Put(buf)
	}
	for n < len(p) {
		part := p[n:min(len(p), n+maxBlocking)]
		err := im.runOnLane(func(lane int, done func(error)) {
			step(lane, buf[:len(part)], part, off+int64(n), done)
		})
		if err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

// CopyTo copies up to a MiB to the same place in an image of any volume on the same engine. It shares no blocks.
func (im *Image) CopyTo(to *Image, off int64, n int) error {
	pool := im.v.opts.Engine.Pool()
	buf := pool.Get(n)
	if buf == nil {
		return fmt.Errorf("image %s: no buffer: %w", im.path, unix.EAGAIN)
	}
	defer pool.Put(buf)
	if err := im.runOnLane(func(lane int, done func(error)) { im.Read(lane, buf[:n], off, done) }); err != nil {
		return err
	}
	return to.runOnLane(func(lane int, done func(error)) { to.Write(lane, buf[:n], off, false, done) })
}
