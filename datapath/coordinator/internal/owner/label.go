package owner

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/filesystem"
)

// labelAttribute, on the root folder, holds "ID UUID". Only root sees it.
const labelAttribute = "trusted.lunar.volume"

var labelForm = regexp.MustCompile(`^([0-9a-f]{16}) ([[:graph:]]{1,64})$`)

// VolumeLabel says which volume a file system is. The zero value means none.
type VolumeLabel struct {
	ID   string
	UUID string // of the file system; a copy that got another one is not that volume
}

// parseLabel returns the zero value for a damaged label.
func parseLabel(value []byte) VolumeLabel {
	parts := labelForm.FindSubmatch(value)
	if parts == nil {
		return VolumeLabel{}
	}
	return VolumeLabel{string(parts[1]), string(parts[2])}
}

// VolumeMarks is what a file system says about its volume. The zero value means nothing.
type VolumeMarks struct {
	Label   VolumeLabel
	Cluster string // that has not ejected it, or ""
	Epoch   uint64 // of that cluster's last mount
	Node    NodeMark
}

// PeekMarks reads the marks of a device that is not mounted, within the limits of filesystem.PeekAttributes.
// It leaves a malformed owner to the mount, which refuses it.
func PeekMarks(ctx context.Context, dev *device.Device) (VolumeMarks, error) {
	values, err := filesystem.PeekAttributes(ctx, dev, labelAttribute, ownerAttribute, nodeAttribute)
	owner, _ := parseOwner(string(values[ownerAttribute]))
	node := parseNodeMark(values[nodeAttribute])
	return VolumeMarks{parseLabel(values[labelAttribute]), owner.cluster, owner.epoch, node}, err
}

// SetLabel stores the label durably, unless the volume has it.
func (cl *Claim) SetLabel(l VolumeLabel) error {
	return cl.vol.ReadEntry(".", "label", func() error {
		root, buf := int(cl.fs.Root().Fd()), make([]byte, maxOwner)
		if n, err := filesystem.GetXattr(cl.fs.Root(), labelAttribute, buf); err == nil && parseLabel(buf[:n]) == l {
			return nil
		}
		if err := unix.Fsetxattr(root, labelAttribute, []byte(l.ID+" "+l.UUID), 0); err != nil {
			return err
		}
		return filesystem.SyncFile(cl.fs.Root())
	})
}

// setupFile holds what the volume takes along to another cluster. Its content is the caller's.
const setupFile = filesystem.HiddenFolder + "/setup.json"

// MaxSetup bounds the setup of a volume, in bytes.
const MaxSetup = 8 << 20

// ReadSetup returns what WriteSetup has stored, if anything. It cuts what exceeds MaxSetup.
func (cl *Claim) ReadSetup() (data []byte, err error) {
	err = cl.vol.ReadEntry(setupFile, "read", func() error {
		f, err := cl.fs.Open(setupFile, unix.O_RDONLY|unix.O_NONBLOCK, 0) // a stranger may have put a pipe there
		if errors.Is(err, unix.ENOENT) {
			return nil
		}
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
			return err
		}
		data, err = io.ReadAll(io.LimitReader(f, MaxSetup))
		return filesystem.AsReadError(err) // or one bad sector would end every term
	})
	return data, err
}

// WriteSetup replaces the volume's setup, atomically and durably. Calls must not overlap.
func (cl *Claim) WriteSetup(data []byte) error {
	if len(data) > MaxSetup {
		return fmt.Errorf("%w: a setup of %d bytes, at most %d", filesystem.ErrSize, len(data), MaxSetup)
	}
	const next = setupFile + ".new"
	return cl.vol.ReadEntry(setupFile, "write", func() error {
		if err := cl.fs.MkdirAll(filesystem.HiddenFolder); err != nil {
			return err
		}
		if err := cl.fs.Remove(next, 0); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		f, err := cl.fs.Open(next, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		_, err = f.Write(data)
		if err := errors.Join(err, filesystem.SyncFile(f), f.Close()); err != nil {
			return err
		}
		if err := cl.fs.Rename(next, setupFile, 0); err != nil {
			return err
		}
		return cl.fs.SyncParent(setupFile)
	})
}
