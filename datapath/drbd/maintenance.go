package drbd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"
)

// DefaultResyncLimit is the bandwidth that a resync takes at most, in bytes per second.
const DefaultResyncLimit = 800 << 20

// The range of a resync limit that DRBD accepts, in bytes per second.
const (
	MinResyncLimit = 256 << 10
	MaxResyncLimit = 4 << 30
)

// SetResyncLimit limits resyncs and verifications to limit bytes per second, until the disk is detached. 0 means
// DefaultResyncLimit.
func (r Resource) SetResyncLimit(ctx context.Context, limit int64) error {
	if limit == 0 {
		limit = DefaultResyncLimit
	}
	return r.change(ctx, func(s State) error {
		return r.command(ctx, s, "disk-options", fmt.Sprintf("--c-max-rate=%dk", limit>>10))
	})
}

// Verify starts to compare the copies, which must be Connected. State.OutOfSync then counts what differs, and the next
// resync overwrites it.
func (r Resource) Verify(ctx context.Context) error {
	return r.change(ctx, func(s State) error { return r.command(ctx, s, "verify", "--start=0") })
}

// AttachedDisk returns the path and the present size of the disk beneath the resource.
func (r Resource) AttachedDisk() (path string, size int64, err error) {
	folder := fmt.Sprintf("/sys/block/drbd%d/slaves/", r.Minor)
	disks, err := os.ReadDir(folder)
	if err != nil || len(disks) == 0 {
		return "", 0, errors.Join(fmt.Errorf("/dev/drbd%d has no disk", r.Minor), err)
	}
	sectors, err := strconv.ParseInt(readAttribute(folder+disks[0].Name()+"/size"), 10, 64)
	return "/dev/" + disks[0].Name(), sectors * sectorSize, err
}

// resizeLimit bounds the wait for the peer, which rewrites its whole bitmap.
const resizeLimit = time.Minute

// Resize sets the size of the data on both nodes, and moves the metadata to the end of disks that have grown. New space
// is resynced from this node, which must be the primary.
func (r Resource) Resize(ctx context.Context, size int64) error {
	return r.change(ctx, func(s State) error {
		if err := r.command(ctx, s, "resize", sizeOption(size)); err != nil {
			return err
		}
		// The device grows only when the peer has reported the size of its disk.
		ctx, cancel := context.WithTimeout(ctx, resizeLimit)
		defer cancel()
		for {
			now, err := r.Size()
			if err != nil || now >= size {
				return err
			}
			if s, err = r.State(); err == nil && !s.Connection.Established() { // a primary does not reconnect by itself
				err = errors.New("the peer is not connected")
			}
			if err == nil {
				err = pause(ctx)
			}
			if err != nil {
				return fmt.Errorf("/dev/drbd%d has grown to only %d of %d bytes: %w", r.Minor, now, size, err)
			}
		}
	})
}

// AllowSize lets an unconnected copy grow to size, at the latest when it meets its peer. DRBD otherwise insists on the
// smaller of the two configured sizes, and a peer that has already grown refuses the connection. It never shrinks.
func (r Resource) AllowSize(ctx context.Context, size int64) error {
	return r.change(ctx, func(s State) error {
		if now, err := r.Size(); err != nil || now >= size { // DRBD would cut the data off
			return err
		}
		return r.command(ctx, s, "resize", sizeOption(size))
	})
}

func sizeOption(size int64) string { return fmt.Sprintf("--size=%ds", size/sectorSize) }

// Size returns the size of the mirrored device.
func (r Resource) Size() (int64, error) {
	sectors, err := strconv.ParseInt(readAttribute(fmt.Sprintf("/sys/block/drbd%d/size", r.Minor)), 10, 64)
	return sectors * sectorSize, err
}
