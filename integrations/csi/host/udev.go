package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// multipathd normally learns of disks from udev's events. `multipathd add path` overtakes those events, and the
// kernel reuses the names of disks. The late removal of an earlier disk then removes the path that has the same
// name now, and a map that loses all its paths fails its I/O. So no path is forced during a backlog of events.

const (
	udevQueue    = "/run/udev/queue" // exists while udev has events to process
	backlogLimit = 10 * time.Minute
	// forcedLimit is the wait for a map after its paths were forced. With twice settleLimit, it is below kubelet's
	// timeout of 2 minutes, so the pod's events name a stopped or misconfigured multipathd.
	forcedLimit = 10 * time.Second
)

// checkBacklog fails while udev or multipathd has events to process.
func (in *Initiator) checkBacklog(ctx context.Context) error {
	if _, err := in.resolve(udevQueue); err == nil {
		return errors.New("udev has a backlog of events")
	}
	ctx, cancel := context.WithTimeout(ctx, clientLimit)
	defer cancel()
	cmd, err := in.clientCommand(ctx, []string{"multipathd", "show", "status"})
	if err != nil {
		return err
	}
	out, _ := cmd.Output() // a multipathd that does not run accepts no path either
	if bytes.Contains(out, []byte("busy: True")) || bytes.Contains(out, []byte("timeout")) {
		return errors.New("multipathd has a backlog of events")
	}
	return ctx.Err()
}

// hasMappedDisk reports whether the LUN's map includes one of its present disks.
func (l *LUN) hasMappedDisk() bool {
	members := l.multipathMap().members()
	return slices.ContainsFunc(l.sessions(), func(s iscsiSession) bool { return slices.Contains(members, s.disk) })
}

// awaitLateMap waits until a disk of the LUN is in its map, and forces the disks if their events have not achieved that.
// It waits long, because a failed Connect leads to a logout and another login, which add to the backlog.
func (in *Initiator) awaitLateMap(ctx context.Context, l *LUN) error {
	if _, err := l.disks(); err != nil {
		return err
	}
	in.Log.Warn("waiting for udev and multipathd", "target", l.Target)
	var idleAt time.Time // when udev was first seen without a backlog
	err := poll(ctx, backlogLimit, func() error {
		if l.hasMappedDisk() {
			return nil
		}
		if err := in.checkBacklog(ctx); err != nil {
			return err
		}
		if idleAt.IsZero() {
			idleAt = time.Now()
		}
		if time.Since(idleAt) < settleLimit { // multipathd collects a burst of events for up to 30 s, and is not busy meanwhile
			return errors.New("multipathd has only just received its events")
		}
		in.forcePaths(ctx, l)
		return nil
	})
	if err != nil {
		return fmt.Errorf("no map %s after %v; check the node's load: %w", l.wwid(), backlogLimit, err)
	}
	if err := poll(ctx, forcedLimit, l.checkDevice); err != nil && !l.hasMappedDisk() && in.checkBacklog(ctx) == nil {
		return l.checkDevice()
	}
	return nil
}

func (l *LUN) checkDevice() error {
	_, err := l.Device()
	return err
}

// addPaths is forcePaths, unless there is a backlog. A later RestorePaths adds the paths then.
func (in *Initiator) addPaths(ctx context.Context, l *LUN) {
	if in.checkBacklog(ctx) == nil {
		in.forcePaths(ctx, l)
	}
}

// forcePaths offers multipathd the disks that it has missed or rejected.
func (in *Initiator) forcePaths(ctx context.Context, l *LUN) {
	disks, _ := l.disks()
	for _, d := range disks {
		if slices.Contains(l.multipathMap().members(), d) {
			continue
		}
		if err := in.runClient(ctx, []string{"multipathd", "add", "path", string(d)}); err != nil {
			in.Log.Warn("a path is not usable", "target", l.Target, "error", err)
		}
	}
}
