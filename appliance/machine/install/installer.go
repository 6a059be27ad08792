package install

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/internal/terminal"
	"lunar/appliance/machine/firstboot"
	"lunar/internal/clock"
)

const (
	runFolder = "/run/lunar-installer" // images/iso/init mounts the medium in it
	quietTime = 5 * time.Second        // without a new disk, before an unattended installation chooses
	maxScans  = 24                     // while waiting for that
)

// Installer installs the image of a medium. Its functions are the parts of the machine that tests replace.
type Installer struct {
	medium   string // folder
	manifest manifest
	out      io.Writer

	scan         func(context.Context) ([]disk, error)
	settings     func() firstboot.Installation
	addBootEntry func(ctx context.Context, path string, esp int) error
	shutDown     func(powerOff bool) error
}

// Local returns the installer of a machine that has booted from the ISO.
func Local(out io.Writer) (*Installer, error) {
	medium := filepath.Join(runFolder, "medium")
	text, err := os.ReadFile(filepath.Join(medium, "lunar", "manifest.json"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errors.New("this machine has not booted from the installer ISO")
	}
	if err != nil {
		return nil, damagedMedium(err)
	}
	m, err := parseManifest(text)
	if err != nil {
		return nil, damagedMedium(fmt.Errorf("manifest.json: %w", err))
	}
	machine := firstboot.Local()
	// The installers on the screen and on the serial line each need a mount point.
	mounts := filepath.Join(runFolder, fmt.Sprint("config-", os.Getpid()))
	machine.Disk = (&firstboot.Disks{ByLabel: "/dev/disk/by-label", Sys: "/sys", Mounts: mounts}).Config
	return &Installer{
		medium: medium, manifest: m, out: out, scan: scanDisks, addBootEntry: addBootEntry, shutDown: shutDown,
		settings: func() firstboot.Installation { return machine.Installation(filepath.Join(medium, "lunar.toml")) },
	}, nil
}

// say prints a line. Models, serial numbers and labels come from the disks, so the line is escaped.
func (in *Installer) say(format string, args ...any) {
	fmt.Fprintln(in.out, terminal.Escape(fmt.Sprintf(format, args...)))
}

// Unattended installs on the disk that the setting install-disk selects, and then restarts the machine or powers it
// off. Without that setting it changes nothing.
func (in *Installer) Unattended(ctx context.Context) error {
	in.say("Looking for disks...")
	disks, err := in.scanUntilStable(ctx)
	if err != nil {
		return err
	}
	settings := in.settings()
	if len(settings.Problems) > 0 {
		return fmt.Errorf("unattended installation refused: %s", strings.Join(settings.Problems, "; "))
	}
	if settings.Disk == "" {
		in.say("No unattended installation: %s is not set.", firstboot.InstallDisk)
		return nil
	}
	d, err := chooseUnattended(disks, settings.Disk, in.manifest.layout().minSize())
	if err != nil {
		return fmt.Errorf("unattended installation refused: %w", err)
	}
	in.announce(d)
	unlock, err := in.install(ctx, d, settings)
	if err != nil {
		return err
	}
	defer unlock()
	if err := clock.Sleep(ctx, quietTime); err != nil { // lets the consoles show the result
		return err
	}
	return in.shutDown(settings.Finish == firstboot.FinishPowerOff)
}

// scanUntilStable waits for slow controllers and USB devices. A late disk could make the choice ambiguous, or hold
// the settings or an installed system.
func (in *Installer) scanUntilStable(ctx context.Context) ([]disk, error) {
	var previous string
	for i := range maxScans {
		disks, err := in.scan(ctx)
		if err != nil || i > 0 && names(disks) == previous {
			return disks, err
		}
		previous = names(disks)
		if err := clock.Sleep(ctx, quietTime); err != nil {
			return nil, err
		}
	}
	return nil, errors.New("disks keep appearing or disappearing")
}

func (in *Installer) announce(d disk) {
	in.say("")
	in.say("ALL DATA ON THIS DISK WILL BE ERASED:")
	in.say("    %s", d)
	in.say("    Content: %s", d.content())
	if reason := d.caution(); reason != "" {
		in.say("    Warning: %s", reason)
	}
}

// install writes the disk. After success the other console cannot begin an installation until unlock is called,
// because the restart would interrupt that installation.
func (in *Installer) install(ctx context.Context, d disk, settings firstboot.Installation) (unlock func(), err error) {
	lock, err := os.Open(in.medium)
	if err != nil {
		return nil, damagedMedium(err)
	}
	if err = unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
		err = in.writeDisk(ctx, d, settings)
	} else if errors.Is(err, unix.EWOULDBLOCK) {
		err = errors.New("an installation is running on another console")
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	if err := in.addBootEntry(ctx, d.path, in.manifest.layout().index(espLabel)+1); err != nil {
		in.say("Warning: the UEFI boot entries were not updated: %v", err)
		in.say("Select the disk in the firmware's boot menu.")
	}
	in.say("Lunar %s is installed on %s.", in.manifest.Version, d.Name)
	return func() { _ = lock.Close() }, nil
}

func (in *Installer) writeDisk(ctx context.Context, d disk, settings firstboot.Installation) error {
	unchanged := func(err error) error { return fmt.Errorf("nothing was written to %s: %w", d.Name, err) }
	in.say("Checking the installation medium...")
	var p writePlan
	defer p.close()
	if err := p.prepare(ctx, in.medium, in.manifest, d.Size); err != nil {
		return unchanged(err)
	}
	// The question may have been on the screen for hours, and another disk may have the name by now.
	disks, err := in.scan(ctx)
	if err != nil {
		return unchanged(err)
	}
	if !slices.ContainsFunc(disks, func(now disk) bool { return now.String() == d.String() && now.Size == d.Size }) {
		return unchanged(errChanged)
	}
	t, err := openTarget(d, settings)
	if err != nil {
		return unchanged(err)
	}
	err = p.write(ctx, t, func(step string) { in.say("%s", step) })
	if err = errors.Join(err, t.Close()); err != nil {
		return fmt.Errorf("the installation on %s is incomplete: %w", d.Name, err)
	}
	return nil
}
