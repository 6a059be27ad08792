package volumes

import (
	"context"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/datapath/device"
	"lunar/internal/clock"
)

const (
	// rescanInterval is how often a LUN is asked whether it has grown.
	rescanInterval = time.Minute
	// RescanLimit bounds one rescan.
	RescanLimit = 15 * time.Second
)

// RescanAdvice explains how to make a node see a LUN's new size by hand.
const RescanAdvice = "rescan each path (echo 1 >/sys/block/sdX/device/rescan, nvme ns-rescan, losetup -c), then " +
	"resize the devices on top of them (multipathd resize map NAME, partx -u)"

// Rescan makes the kernel notice a larger LUN and returns the device's size, or 0 while the volume
// is off line. It does not borrow the attachment while it waits for the LUN.
func (v *Volume) Rescan(ctx context.Context) (int64, error) {
	if v.Record().Mirrored() {
		return v.followMirrorSize(ctx)
	}
	path, _, err := deviceSize(v.Borrow())
	if path == "" || err != nil {
		return 0, err
	}
	if err := rescan(ctx, path); err != nil {
		return 0, err
	}
	_, size, err := deviceSize(v.Borrow())
	if size == 0 && err == nil {
		err = fmt.Errorf("%s is not available", path)
	}
	return size, err
}

func rescan(ctx context.Context, path string) error {
	ctx, cancel := context.WithTimeout(ctx, RescanLimit)
	defer cancel()
	return device.RescanSize(ctx, path)
}

// deviceSize returns the path and size of a borrowed attachment's device, and releases it.
func deviceSize(att *Attachment, release func()) (path string, size int64, err error) {
	defer release()
	if att == nil {
		return "", 0, nil
	}
	size, err = att.Device.Size()
	return att.Device.Path, size, err
}

// watchSize rescans the LUN and reports its growth until ctx ends. It rescans more often while the
// device is smaller than the file system. It has its own goroutine, because a rescan may hang.
func (w *deviceWatcher) watchSize(ctx context.Context) {
	for largest, last := w.att.size, time.Now(); clock.Sleep(ctx, clock.UntilTick(RetryInterval)) == nil; {
		path, size, err := deviceSize(w.v.TryBorrow()) // Detach waits for this goroutine
		if path == "" || err != nil {
			continue
		}
		if size > largest {
			largest = size
			w.recordEvent(ctx, fmt.Sprintf("its LUN has grown to %s; `lunarctl volume grow %s` uses the space",
				api.FormatSize(size), w.v.Name()))
		}
		facts := sizeFacts{
			device: size, fileSystem: w.att.lun.fileSystemSize.Load(),
			sinceRescan: time.Since(last), pathLost: w.v.PathLost.Load(),
		}
		if facts.rescanDue() {
			if err := rescan(ctx, path); err != nil { // `volume grow` reports it to the user
				w.attacher.deps.Log.Debug("rescan", "volume", w.v.Name(), "error", err)
			}
			last = time.Now()
		}
	}
}

// followGrowth makes the path count as lost while the device is smaller than the superblock says,
// so that this node redirects its I/O and is not elected. It ignores a size far above that from the
// coordinator: a damaged superblock must not keep all nodes from repairing it.
func (att *Attachment) followGrowth() {
	if size := att.lun.fileSystemSize.Load(); size <= 2*att.LastSpace().Size {
		att.IO.RequireSize(size)
	}
}

// minGrowth is more than the remainder of a device that a file system may leave unused.
const minGrowth = 16 << 20

// DeviceSize returns the size of the LUN as this node sees it, and by how much the file system can
// grow on it. Each is 0 if it is not known.
func (att *Attachment) DeviceSize() (size, growable int64) {
	size, _ = att.Device.Size()
	if used := att.lun.fileSystemSize.Load(); used > 0 && size-used >= minGrowth && att.lun.alarm() == nil {
		growable = size - used
	}
	return size, growable
}

// XFSFeatures returns the incompatible features in the superblock as last probed, or 0.
func (att *Attachment) XFSFeatures() uint32 { return att.lun.xfsFeatures.Load() }
