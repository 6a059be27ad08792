package drbd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// namePrefix begins the names of our resources. The rest is the volume's ID.
	namePrefix = "lunar-"
	// major is the device number of all /dev/drbdN.
	major      = 147
	sectorSize = 512
	// pollInterval is the pause between two looks at something that the kernel is about to change.
	pollInterval = 10 * time.Millisecond
)

// diskOptions configure a local disk. There is no disk-timeout, which can crash the kernel.
// Nor is there rs-discard-granularity: a resync would discard what reads as zeroes at its source, and
// many disks do not return zeroes after a discard.
var diskOptions = []string{
	"--fencing=resource-and-stonith",
	"--on-io-error=detach",
	// 64 GiB can be written without updates of the log. At most that is compared after a primary's crash.
	"--al-extents=16381",
	// A resync takes up to two thirds of 10 GbE, and yields down to c-min-rate while hosts use the disk.
	"--c-plan-ahead=10",
	"--c-fill-target=4M",
	"--c-max-rate=800M",
	"--c-min-rate=40M",
	"--resync-rate=100M",
}

// Resource is this node's copy of a mirrored volume. Its methods are safe for concurrent use.
type Resource struct {
	VolumeID string
	Minor    int // the N of /dev/drbdN
}

func (r Resource) name() string { return namePrefix + r.VolumeID }

func (r Resource) notUp() error { return fmt.Errorf("DRBD resource %s is not up", r.name()) }

// turns maps a minor to a channel that is full while a change runs. drbdsetup has such a lock too, but
// gives up after a second.
var turns sync.Map

// change calls fn with the present state, while no other change of this process runs on the minor. If
// the minor exists, it is the resource's own.
func (r Resource) change(ctx context.Context, fn func(State) error) error {
	stored, _ := turns.LoadOrStore(r.Minor, make(chan struct{}, 1))
	turn, _ := stored.(chan struct{})
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-ctx.Done():
		return fmt.Errorf("wait for another change of /dev/drbd%d: %w", r.Minor, ctx.Err())
	}
	s, err := r.State()
	if err != nil {
		return err
	}
	if !s.Configured {
		forgetMinor(r.Minor)
		r.releasePort()
	} else if _, err := r.learn(ctx); err != nil {
		return err
	}
	return fn(s)
}

// command runs a command of drbdsetup on the minor, whose state is s.
func (r Resource) command(ctx context.Context, s State, action string, options ...string) error {
	if !s.Configured {
		return r.notUp()
	}
	_, err := drbdsetup(ctx, append([]string{action, strconv.Itoa(r.Minor)}, options...)...)
	return err
}

// Up creates the resource and attaches disk, of which size bytes hold data. It adopts a resource that
// exists, attaches a Diskless one again, and refuses a minor that belongs to another resource.
func (r Resource) Up(ctx context.Context, disk string, size int64) error {
	if size <= 0 || size%metadataBlock != 0 {
		return fmt.Errorf("the size of a mirror, %d, must be a positive multiple of %d", size, metadataBlock)
	}
	return r.change(ctx, func(s State) error {
		switch {
		case !s.Configured:
			if err := r.create(ctx); err != nil {
				return err
			}
		case s.Disk == Failed:
			return fmt.Errorf("the disk of /dev/drbd%d has failed and is not detached yet", r.Minor)
		case s.Disk != Diskless:
			return r.checkAttached(disk)
		}
		return r.attach(ctx, disk, size)
	})
}

func (r Resource) create(ctx context.Context) error {
	if err := os.MkdirAll(lockFolder, 0o755); err != nil {
		return err
	}
	if _, err := drbdsetup(ctx, "new-resource", r.name()); err != nil {
		return err
	}
	if _, err := drbdsetup(ctx, "new-minor", r.name(), strconv.Itoa(r.Minor), "0"); err != nil {
		return err
	}
	known.Store(r, knownLink{})
	return nil
}

func (r Resource) attach(ctx context.Context, disk string, size int64) error {
	if err := drbdmeta(ctx, disk, "apply-al"); err != nil {
		return fmt.Errorf("disk %s: %w", disk, err)
	}
	// DRBD would cut the data off with only a warning.
	stored, err := SuperblockOf(disk)
	if err != nil {
		return err
	}
	if stored.Size > size {
		return fmt.Errorf("the copy on %s has %d bytes and cannot shrink to %d", disk, stored.Size, size)
	}
	args := []string{"attach", strconv.Itoa(r.Minor), disk, disk, "internal", sizeOption(size)}
	_, err = drbdsetup(ctx, append(args, diskOptions...)...)
	return err
}

// checkAttached returns an error unless disk is the one beneath the minor.
func (r Resource) checkAttached(disk string) error {
	var st unix.Stat_t
	if err := unix.Stat(disk, &st); err != nil {
		return fmt.Errorf("disk %s: %w", disk, err)
	}
	if _, err := os.Lstat(fmt.Sprintf("%s/holders/drbd%d", sysFolder(st.Rdev), r.Minor)); err != nil {
		return fmt.Errorf("/dev/drbd%d is attached to another disk than %s", r.Minor, disk)
	}
	return nil
}

// Promote makes this node the primary. Without a connection, and unless the peer is already known to
// be Outdated, it waits for the function given to ListenHelper and fails if that refuses. While
// the peer is primary, it fails only after the ping's time-out. It keeps an established connection, but
// ends an attempt to connect.
func (r Resource) Promote(ctx context.Context) error { return r.promote(ctx) }

// ForcePromote is Promote for a copy that is Inconsistent or Outdated: it declares the copy UpToDate.
// It overrides a refusal by the helper, except for a copy that is Consistent.
func (r Resource) ForcePromote(ctx context.Context) error { return r.promote(ctx, "--force") }

func (r Resource) promote(ctx context.Context, options ...string) error {
	return r.change(ctx, func(s State) error {
		if s.Role == Primary {
			return nil
		}
		if err := r.preventReconnect(ctx, s); err != nil {
			return err
		}
		return r.command(ctx, s, "primary", options...)
	})
}

// probeGrace is how long Demote waits for a program such as udev or lvm to close /dev/drbdN.
const probeGrace = 2 * time.Second

// Demote makes this node a secondary. The front must be closed. It returns nil if the resource is not
// up.
func (r Resource) Demote(ctx context.Context) error {
	return r.change(ctx, func(s State) error {
		if s.Role != Primary {
			return nil
		}
		if holders, _ := os.ReadDir(fmt.Sprintf("/sys/block/drbd%d/holders", r.Minor)); len(holders) > 0 {
			return fmt.Errorf("/dev/drbd%d cannot be demoted: it is held by %s", r.Minor, holders[0].Name())
		}
		const heldOpen = "State change failed: (-12)"
		for end := time.Now().Add(probeGrace); ; {
			err := r.command(ctx, s, "secondary")
			if err == nil || !strings.Contains(err.Error(), heldOpen) || time.Now().After(end) {
				return err
			}
			if ended := pause(ctx); ended != nil {
				return errors.Join(err, ended)
			}
		}
	})
}

// Outdate marks the copy as stale, so that only ForcePromote or a resync makes it usable again. The
// node must be a secondary without an established connection. An Inconsistent copy stays so.
func (r Resource) Outdate(ctx context.Context) error {
	return r.change(ctx, func(s State) error {
		if s.Disk == Outdated || s.Disk == Inconsistent {
			return nil
		}
		return r.command(ctx, s, "outdate")
	})
}

// ResumeIO thaws frozen I/O. Frozen writes then succeed although the peer lacks them.
func (r Resource) ResumeIO(ctx context.Context) error {
	return r.change(ctx, func(s State) error {
		if !s.Suspended {
			return nil
		}
		return r.command(ctx, s, "resume-io")
	})
}

// Down demotes, disconnects, detaches and deletes the resource. The front must be closed.
func (r Resource) Down(ctx context.Context) error {
	err := r.change(ctx, func(s State) error {
		if !s.Configured {
			return nil
		}
		known.Delete(r)
		_, err := drbdsetup(ctx, "down", r.name())
		if err == nil {
			r.releasePort()
		}
		return err
	})
	if errors.Is(err, errForeignMinor) {
		return nil
	}
	return err
}

// pause waits for one pollInterval.
func pause(ctx context.Context) error {
	select {
	case <-time.After(pollInterval):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// sysFolder returns the folder in sysfs of a block device.
func sysFolder(device uint64) string {
	return fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(device), unix.Minor(device))
}
