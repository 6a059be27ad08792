package mirror

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
	"lunar/datapath/device/nbddev"
	"lunar/datapath/front"
	"lunar/datapath/md"
	"lunar/internal/clock"
)

// A killed lunard leaves its fronts, arrays and legs in the kernel. Its gate process has died with it, and its guard
// has disconnected the legs, unless that was killed too.

const (
	// orphanExitLimit bounds the wait for a killed lunard to exit once its legs are disconnected.
	orphanExitLimit = 10 * time.Second
	orphanExitPoll  = 20 * time.Millisecond
	// lastUserLimit bounds the wait for the last user of an array or a front, such as udev.
	lastUserLimit = 2 * time.Second
)

// DisconnectOrphans lets a lunard exit that was killed together with its guard, and waits briefly for that. Its threads
// may wait for its legs, and it keeps its state directory and its ports until then. So this call precedes their use.
func DisconnectOrphans(ctx context.Context, storage config.Storage, log *slog.Logger) {
	if storage.SharedKernel {
		return
	}
	legs, _ := nbddev.List() // AbandonLeftovers reports the error
	legs = slices.DeleteFunc(legs, createdBy(nbddev.CreatorRunning))
	if err := disconnect(legs); err != nil {
		log.Error("cannot disconnect the mirrors of the previous lunard", "error", err)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, orphanExitLimit)
	defer cancel()
	for slices.ContainsFunc(legs, createdBy(nbddev.CreatorKilled)) {
		if clock.Sleep(ctx, orphanExitPoll) != nil {
			log.Warn("the previous lunard was killed but has not exited: a thread is blocked in the kernel")
			return
		}
	}
}

func createdBy(state nbddev.CreatorState) func(nbddev.Leg) bool {
	return func(l nbddev.Leg) bool { return l.Creator() == state }
}

func disconnect(legs []nbddev.Leg) error {
	var failures []error
	for _, leg := range legs {
		failures = append(failures, leg.Disconnect())
	}
	if err := errors.Join(failures...); err != nil {
		return err
	}
	for _, leg := range legs { // this also releases the writes that the killed lunard had suspended in md
		_ = md.ArrayOf(leg.VolumeID).Drain() // the array may not run
	}
	return nil
}

// leftovers returns the legs and fronts of the previous lunard. ours is false if they may belong to a running one,
// whose md would acknowledge the writes of a disconnected leg.
func (h *Host) leftovers() (legs []nbddev.Leg, fronts []front.Front, ours bool, err error) {
	if h.Storage.SharedKernel {
		return nil, nil, false, nil
	}
	legs, err = nbddev.List()
	if err != nil || slices.ContainsFunc(legs, createdBy(nbddev.CreatorRunning)) {
		return nil, nil, false, err
	}
	fronts, err = front.List()
	return legs, fronts, err == nil, err
}

// AbandonLeftovers disconnects the legs that the previous lunard has left, closes its fronts and stops its arrays. It
// returns the paths of the fronts, on which that lunard issued its I/O.
func (h *Host) AbandonLeftovers(ctx context.Context) (paths []string, err error) {
	legs, fronts, ours, err := h.leftovers()
	if !ours {
		return nil, err
	}
	if err := disconnect(legs); err != nil { // first, because the other steps wait for I/O
		return nil, err
	}
	for _, f := range fronts {
		path := f.Path()
		if err := f.Close(ctx); err != nil {
			return nil, explainDRBD(err, path, "slaves")
		}
		paths = append(paths, path)
	}
	arrays, err := md.Arrays()
	if err != nil {
		return nil, err
	}
	for _, array := range arrays {
		h.stopLeftover(ctx, array)
	}
	return paths, nil
}

// stopLeftover only logs a failure. The array reaches no disk, and must not keep the node's other volumes offline.
func (h *Host) stopLeftover(ctx context.Context, array md.Array) {
	ctx, cancel := context.WithTimeout(ctx, lastUserLimit)
	defer cancel()
	if err := array.Stop(ctx); err != nil {
		h.Log.Warn("cannot stop an array of the previous lunard: another program has it open", "error", err)
	}
}

// ReleaseEjected removes the fronts that the previous lunard has left, if their volumes no longer exist.
func (h *Host) ReleaseEjected(ctx context.Context) error {
	_, fronts, _, err := h.leftovers()
	failures := []error{err}
	for _, f := range fronts {
		failures = append(failures, h.releaseIfEjected(ctx, f))
	}
	return errors.Join(failures...)
}

func (h *Host) releaseIfEjected(ctx context.Context, f front.Front) error {
	if _, err := h.DB.Mirror(ctx, f.VolumeID); !errors.Is(err, store.ErrNotFound) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, lastUserLimit)
	defer cancel()
	return f.Remove(ctx)
}

// explainClaim adds the remedy to an error from claiming the disk at path, if DRBD holds that disk.
func explainClaim(path string, err error) error { return explainDRBD(err, path, "holders") }

// explainDRBD adds the remedy to err if a DRBD device is among the holders or the slaves of the device at path.
//
// Until 0.10: a killed lunard of 0.8 leaves its DRBD device in the kernel. It may still be connected to its peer, or
// hold frozen writes, and this release has no tool to end that safely.
func explainDRBD(err error, path, relation string) error {
	if err == nil {
		return nil
	}
	resolved, _ := filepath.EvalSymlinks(path)
	related, _ := os.ReadDir("/sys/class/block/" + filepath.Base(resolved) + "/" + relation)
	for _, device := range related {
		if strings.HasPrefix(device.Name(), "drbd") {
			return fmt.Errorf("%w: an earlier release of lunard has left /dev/%s in the kernel: reboot this node",
				err, device.Name())
		}
	}
	return err
}
