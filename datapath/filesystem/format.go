package filesystem

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
)

// FormatOptions configures Format.
type FormatOptions struct {
	FS    Type   // default XFS
	Label string // 12 bytes at most
	Force bool   // overwrite existing content, unless the device is in use
	UUID  string // default: a random one
	// NoDiscard leaves the blocks that mkfs does not write untouched.
	NoDiscard bool
}

// maxLabel is the length limit of an XFS label; that of ext4 is higher.
const maxLabel = 12

// Validate returns an error if o is not usable.
func (o FormatOptions) Validate() error {
	if _, ok := mkfsCommands[o.withDefaults().FS]; !ok {
		return fmt.Errorf("format as %q: give xfs or ext4: %w", o.FS, ErrUnsupported)
	}
	if len(o.Label) > maxLabel || strings.HasPrefix(o.Label, "-") {
		return fmt.Errorf("label %q: give %d bytes at most, not beginning with a dash: %w", o.Label, maxLabel, ErrUnsupported)
	}
	return nil
}

func (o FormatOptions) withDefaults() FormatOptions {
	if o.FS == "" {
		o.FS = XFS
	}
	return o
}

// mkfsCommands holds the command that makes each file system. The log has 64 MiB, so that its
// replay after a crash takes only a second or two.
var mkfsCommands = map[Type][]string{
	XFS:  {"mkfs.xfs", "-q", "-f", "-l", "size=64m"},
	Ext4: {"mkfs.ext4", "-q", "-F", "-b", "4096", "-m", "0", "-J", "size=64"},
}

// noDiscardArgs holds the arguments for FormatOptions.NoDiscard.
var noDiscardArgs = map[Type][]string{XFS: {"-K"}, Ext4: {"-E", "nodiscard"}}

// oldestKernel is xfsprogs' feature list for the oldest kernel that may take the volume over.
// Without it mkfs.xfs enables the newest features.
var oldestKernel = "/usr/share/xfsprogs/mkfs/lts_6.1.conf"

// featureArgs returns the mkfs arguments that select features. Debian 12's xfsprogs refuses its own
// list, and needs none.
func featureArgs(ctx context.Context, fs Type, device string) []string {
	if fs != XFS {
		return nil
	}
	list := []string{"-c", "options=" + oldestKernel}
	try := append([]string{"-N", "-q", "-f"}, list...)
	if exec.CommandContext(ctx, "mkfs.xfs", append(try, "--", device)...).Run() != nil {
		return []string{"-m", "reflink=1"}
	}
	return list
}

// MinVolume is the smallest device that mkfs.xfs accepts.
const MinVolume = 300 << 20

// checkSize refuses a device that is too small, with a clearer message than that of mkfs.
func checkSize(dev *device.Device) error {
	size, err := dev.Size()
	if err == nil && size < MinVolume {
		return fmt.Errorf("format %s: %w: the device has %d MiB, a volume needs %d", dev.Path, ErrSize, size>>20, MinVolume>>20)
	}
	return err
}

// Format makes a file system on dev. It refuses a device that is in use (device.ErrInUse), and one
// that holds something (device.ErrHolds) unless Force is set; the error says what is there.
func Format(ctx context.Context, dev *device.Device, o FormatOptions) error {
	if err := o.Validate(); err != nil {
		return err
	}
	o = o.withDefaults()
	if err := dev.InUse(); err != nil {
		return fmt.Errorf("format: %w", err)
	}
	found, err := dev.Probe()
	if err != nil {
		return fmt.Errorf("format: %w", err)
	}
	if len(found) > 0 && !o.Force {
		return fmt.Errorf("format %s: %w: %s", dev.Path, device.ErrNotEmpty, joinContents(found))
	}
	if err := checkSize(dev); err != nil {
		return err
	}
	if o.Force {
		if err := Wipe(dev); err != nil {
			return fmt.Errorf("format %s: remove old signatures: %w", dev.Path, err)
		}
	}
	args := append(slices.Clone(mkfsCommands[o.FS]), featureArgs(ctx, o.FS, dev.Path)...)
	if o.UUID != "" && o.FS == XFS {
		args = append(args, "-m", "uuid="+o.UUID)
	} else if o.UUID != "" {
		args = append(args, "-U", o.UUID)
	}
	if o.NoDiscard {
		args = append(args, noDiscardArgs[o.FS]...)
	}
	if o.Label != "" {
		args = append(args, "-L", o.Label)
	}
	out, err := exec.CommandContext(ctx, args[0], append(args[1:], "--", dev.Path)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("format %s: %s: %w: %s", dev.Path, args[0], err, firstLine(out))
	}
	return nil
}

func joinContents(found []device.Content) string {
	words := make([]string, len(found))
	for i, c := range found {
		words[i] = c.String()
	}
	return strings.Join(words, ", ")
}

// firstLine returns mkfs's message without the usage text that may follow.
func firstLine(out []byte) string {
	const limit = 200
	line, _, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
	return line[:min(len(line), limit)]
}

// wipedEnd is how much Wipe zeroes at each end of a device. The signatures farthest from an end are
// LUKS2's second header, up to 4 MiB from the start, and those of RAID controllers.
const wipedEnd = 8 << 20

// Wipe removes the signatures of a device's earlier uses. mkfs leaves those that are not in its
// way; mount then refuses the device as ambiguous, and udev may assemble it into its old array.
func Wipe(dev *device.Device) error {
	size, err := dev.Size()
	if err != nil {
		return err
	}
	f, err := os.OpenFile(dev.Path, os.O_WRONLY|unix.O_EXCL|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	zeroes := AlignedBuffer(wipedEnd)
	_, headErr := f.WriteAt(zeroes, 0)
	_, tailErr := f.WriteAt(zeroes, size-size%int64(dev.LogicalBlock)-wipedEnd)
	_ = unix.IoctlSetInt(int(f.Fd()), unix.BLKRRPART, 0) // fails where there can be no partitions
	return errors.Join(headErr, tailErr, f.Sync(), f.Close())
}
