package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// settleLimit is for the kernel, udev and multipathd to follow a change.
const settleLimit = 45 * time.Second

// LUN says how to reach a disk. The driver stores it as JSON.
type LUN struct {
	Initiator string   `json:"initiator"` // the name to log in with
	Target    string   `json:"target"`
	Number    uint16   `json:"number"`
	NAA       string   `json:"naa"`
	Portals   []string `json:"portals"`
	Multipath bool     `json:"multipath"` // false: one session, and no map

	Discover bool   `json:"discover,omitempty"` // further portals of the cluster may be used
	CHAPUser string `json:"chapUser,omitempty"` // empty: no CHAP
}

// Initiator drives the machine's open-iscsi and multipathd.
type Initiator struct {
	Root string // where the machine's root folder is mounted
	Log  *slog.Logger
	// Credentials returns those of a LUN with a CHAP user.
	Credentials func(*LUN) (MutualCHAP, error)

	database recordDatabase
}

// unusedPortals returns the portals without a session.
func (l *LUN) unusedPortals() []string {
	sessions := l.sessions()
	return slices.DeleteFunc(slices.Clone(l.Portals), func(portal string) bool { return hasSession(sessions, portal) })
}

// HasPath reports whether a session with the LUN's target is logged in.
func (l *LUN) HasPath() bool { return anyLoggedIn(l.sessions()) }

// hasMap is false after a restart of the machine, when the LUN must wait for Connect.
func (l *LUN) hasMap() bool { return l.Multipath && l.multipathMap() != "" }

// LacksPaths reports whether RestorePaths could add a path.
func (l *LUN) LacksPaths(ctx context.Context) bool {
	if !l.hasMap() {
		return false
	}
	for _, answer := range l.ask(ctx, l.unusedPortals()) {
		if answer == nil {
			return true
		}
	}
	return l.HasPath() && l.checkAllPaths() != nil
}

// RestorePaths adds what paths it can to the LUN's map, and logs the failures.
func (in *Initiator) RestorePaths(ctx context.Context, l *LUN) {
	if !l.hasMap() {
		return
	}
	before := len(l.sessions())
	err := in.addSessions(ctx, l)
	if len(l.sessions()) == before { // udev brings the disk of a new session
		in.addPaths(ctx, l)
	}
	in.Log.Info("tried to add paths", "target", l.Target, "sessions", len(l.sessions()), "error", err)
}

// addSessions logs in where a session is missing. It asks the portals first, since a login at one that
// is silent takes long to fail, and holds up those of all other LUNs.
func (in *Initiator) addSessions(ctx context.Context, l *LUN) error {
	portals := l.unusedPortals()
	answers := l.ask(ctx, portals)
	for _, portal := range portals {
		if answers[portal] == nil && (l.Multipath || len(l.sessions()) == 0) {
			answers[portal] = in.login(ctx, l, portal)
		}
	}
	return answers.failures(portals)
}

// Connect logs in at the LUN's portals and returns its device. One working path is enough.
func (in *Initiator) Connect(ctx context.Context, l *LUN) (Device, error) {
	if l.Multipath && l.multipathMap() == "" {
		// A listed WWID gets a map under every setting of find_multipaths, also with one path.
		if err := in.runClient(ctx, []string{"multipath", "-a", l.wwid()}); err != nil {
			return "", err
		}
	}
	failures := in.addSessions(ctx, l)
	if !l.HasPath() {
		return "", errors.Join(fmt.Errorf("%w: no login to %s at any of %v", ErrNotReady, l.Target, l.Portals), failures)
	}
	err := poll(ctx, settleLimit, l.checkAllPaths)
	if errors.Is(err, ErrNotReady) && l.Multipath {
		if l.hasMappedDisk() {
			in.addPaths(ctx, l)
		} else {
			if err := in.awaitLateMap(ctx, l); err != nil {
				return "", err
			}
			err = poll(ctx, settleLimit, l.checkAllPaths)
		}
	}
	if err = errors.Join(err, failures); err != nil {
		in.Log.Warn("a path is not usable", "target", l.Target, "error", err)
	}
	return l.Device()
}

// checkAllPaths fails until the LUN's device uses every session that is logged in.
func (l *LUN) checkAllPaths() error {
	d, err := l.Device()
	for _, s := range l.sessions() {
		if s.loggedIn && s.disk == "" {
			s.scan(l.Number)
		}
		if err == nil && s.loggedIn && s.disk != d && !slices.Contains(d.members(), s.disk) {
			err = fmt.Errorf("%s lacks the path to %s", d, s.portal)
		}
	}
	if err == nil && d.Size() == 0 {
		return fmt.Errorf("%s has no size", d)
	}
	return err
}

// Resize makes the LUN's device d follow its growth to at least size bytes. It needs all paths,
// since a map cannot be larger than any of them.
func (in *Initiator) Resize(ctx context.Context, l *LUN, d Device, size int64) error {
	var sizes []int64
	for _, s := range l.sessions() {
		if s.disk == "" {
			continue
		}
		if !s.loggedIn {
			return fmt.Errorf("%w: the path to %s is down", ErrNotReady, s.portal)
		}
		if err := os.WriteFile(s.disk.sys("device/rescan"), []byte("1"), 0); err != nil {
			return err
		}
		sizes = append(sizes, s.disk.Size())
	}
	if sizes = slices.Compact(sizes); len(sizes) != 1 || sizes[0] < max(size, d.Size()) {
		return fmt.Errorf("%w: the paths report %v bytes, not %d", ErrNotReady, sizes, size)
	}
	if !l.Multipath {
		return nil
	}
	defer in.addPaths(ctx, l) // a path that came with the new size was rejected
	return poll(ctx, settleLimit, func() error {
		// multipathd knows a path's new size only once udev has reported it.
		err := in.runClient(ctx, []string{"multipathd", "resize", "map", d.mapName()})
		if err == nil && d.Size() < sizes[0] {
			return fmt.Errorf("map %s still has %d bytes", d.mapName(), d.Size())
		}
		return err
	})
}

// Disconnect removes the LUN's map, sessions and records. It fails while the device is in use.
func (in *Initiator) Disconnect(ctx context.Context, l *LUN) error {
	if l.Multipath {
		err := in.runClient(ctx, []string{"multipath", "-w", l.wwid()}, 1) // 1: it was not listed
		if err != nil && !errors.Is(err, exec.ErrNotFound) {
			return err
		}
	}
	release := func() error { return in.releaseDisks(ctx, l) }
	if err := poll(ctx, settleLimit, release); err != nil { // udev opens devices briefly
		return err
	}
	for _, step := range []string{"--logout", "--op=delete"} {
		if err := in.iscsiadm(ctx, l.nodeCommand(step), exitNoObjects); err != nil {
			return err
		}
	}
	// A late event may have brought the map back, and a killed driver may have left an iface.
	return errors.Join(poll(ctx, settleLimit, release),
		in.database.with(ctx, func(context.Context) error { return in.removeIfaces(l) }))
}

// releaseDisks removes the LUN's map, and fails if anything else holds one of its disks.
func (in *Initiator) releaseDisks(ctx context.Context, l *LUN) error {
	if m := l.multipathMap(); m != "" {
		if err := in.runClient(ctx, []string{"multipath", "-f", m.mapName()}); err != nil {
			return err
		}
	}
	for _, s := range l.sessions() {
		if s.disk == "" {
			continue
		}
		f, err := os.OpenFile(s.disk.Path(), os.O_RDONLY|os.O_EXCL|unix.O_NONBLOCK, 0)
		if errors.Is(err, unix.EBUSY) {
			return err
		}
		if err == nil {
			_ = f.Close()
		}
	}
	return nil
}
