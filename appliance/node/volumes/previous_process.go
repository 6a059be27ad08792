package volumes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"lunar/appliance/node/fence/guard"
	"lunar/datapath/device"
	"lunar/internal/clock"
)

// How long a starting node waits for the mounts of its previous process to end, and how often it checks.
const (
	previousMountLimit = 2 * time.Second
	previousMountPoll  = 20 * time.Millisecond
)

// AwaitPreviousProcess waits until no I/O of the previous lunard process is in flight. Other nodes
// take this process's Hello, or its leaving, as proof of that.
//
// retired reports that no mount or repair tool of that process is left either. If one is, the node starts all the same,
// and other nodes fence the old incarnation before they take its volumes over.
func (attacher *Attacher) AwaitPreviousProcess(ctx context.Context) (retired bool, err error) {
	if attacher.deps.DB.InCluster() == "" {
		return false, nil
	}
	paths, unknown, err := attacher.pathsUsedBefore(ctx)
	if err != nil {
		return false, err
	}
	fronts, err := attacher.deps.Mirrors.AbandonLeftovers(ctx)
	if err != nil {
		return false, fmt.Errorf("stop the previous lunard's mirrors: %w", err)
	}
	paths = append(paths, fronts...)
	defer keepFailingQueues(ctx, paths, device.StopQueueing)()
	for _, path := range paths {
		if err := awaitUnmarked(ctx, path); err != nil {
			return false, fmt.Errorf("wait for the previous lunard's in-flight I/O on %s: %w", path, err)
		}
	}
	if err := awaitUnused(ctx, append(paths, unknown...)); err != nil {
		attacher.deps.Log.Warn("cannot verify that this node's previous mounts are gone", "error", err)
		return false, nil
	}
	if err := attacher.deps.Mirrors.ReleaseEjected(ctx); err != nil {
		attacher.deps.Log.Warn("cannot remove the device of an ejected mirror", "error", err)
	}
	return true, nil
}

// keepFailingQueues calls stopQueueing for all paths, at once and then repeatedly until end is called. One call has no
// effect while a lost path still counts as active.
func keepFailingQueues(ctx context.Context, paths []string, stopQueueing func(string) (bool, error)) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for again := true; again; again = clock.Sleep(ctx, outageInterval) == nil {
			for _, path := range paths {
				_, _ = stopQueueing(path) // a failure shows in the caller's wait
			}
		}
	})
	return func() { cancel(); running.Wait() }
}

// pathsUsedBefore lists the devices through which the previous process may have reached a volume. They may differ from
// the devices of this process. A volume whose disk has no identity may also be on one of the unknown devices, whose
// file systems cannot be read.
func (attacher *Attacher) pathsUsedBefore(ctx context.Context) (known, unknown []string, err error) {
	volumes, err := attacher.deps.DB.Volumes(ctx)
	if err != nil {
		return nil, nil, err
	}
	all, err := attacher.scanner.scan(attacher.deps.Storage.Allowed)
	if err != nil {
		return nil, nil, err
	}
	nameless := false
	for _, r := range volumes {
		paths := attacher.finder(r).usedBefore(ctx, all)
		known, nameless = append(known, paths...), nameless || device.NamedByKernel(r.WWID)
	}
	if nameless {
		unknown = attacher.deps.Storage.Allowed(device.Paths())
		ids := fileSystemIDs(ctx, unknown...)
		unknown = slices.DeleteFunc(unknown, func(path string) bool { _, read := ids[path]; return read })
	}
	return known, unknown, nil
}

func awaitUnmarked(ctx context.Context, path string) error {
	f, err := os.Open(path) // read-only: a mounted device may refuse to open for writing
	if err != nil {
		return nil //nolint:nilerr // the path is gone, and its I/O with it
	}
	return errors.Join(guard.AwaitUnmarked(ctx, int(f.Fd())), f.Close())
}

// awaitUnused waits briefly until none of the devices is mounted or written. It skips the paths of a multipath map:
// the map holds them exclusively, so they have no mount, and the map itself is in the list.
func awaitUnused(ctx context.Context, paths []string) error {
	ctx, cancel := context.WithTimeout(ctx, previousMountLimit)
	defer cancel()
	for _, path := range paths {
		for device.MapAbove(wholeDisk(path)) == "" {
			err := errors.Join(awaitUnmarked(ctx, path), guard.CheckUnused(path))
			if err == nil {
				break
			}
			if clock.Sleep(ctx, previousMountPoll) != nil {
				return err
			}
		}
	}
	return nil
}

// wholeDisk returns the disk of a partition. It returns the path of any other device unchanged.
func wholeDisk(path string) string {
	marker, err := filepath.EvalSymlinks("/sys/class/block/" + filepath.Base(path) + "/partition")
	if err != nil {
		return path
	}
	return "/dev/" + filepath.Base(filepath.Dir(filepath.Dir(marker)))
}
