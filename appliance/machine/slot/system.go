package slot

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// DefaultDir is where the initrd leaves the links to the boot disk's partitions.
const DefaultDir = "/run/lunar-appliance"

// DefaultKey is the file of the public key. If it exists, updates must be signed.
const DefaultKey = "/etc/lunar/update.pem"

// ImageKey is the publisher's key in the image. It applies unless DefaultKey exists.
const ImageKey = "/usr/lib/lunar/update.pem"

// StateDamaged is the file below System.Dir in which the initrd explains an unused state partition.
const StateDamaged = "state-damaged"

// Tries is how often a slot is booted before the loader gives it up.
const Tries = 2

// ConfirmTimeout is how long a slot on trial has until the daemon must be ready;
// lunar.confirm-timeout=SECONDS on the kernel command line sets another time.
const ConfirmTimeout = 10 * time.Minute

// Errors that callers distinguish.
var (
	ErrNoAppliance = errors.New("this machine was not booted from an appliance image")
	ErrTrial       = errors.New("this boot is a trial")
	ErrBusy        = errors.New("another update is in progress")
	ErrNothing     = errors.New("there is no version to roll back to")
	ErrOlder       = errors.New("the update is older than the running version")
	ErrNoKey       = errors.New("the signature cannot be checked, because there is no trusted key in " + DefaultKey)
	ErrState       = errors.New("the state partition, which holds the key for verifying updates, is damaged")
)

// System manages the machine's slots.
type System struct {
	Dir     string // holds env, a and b, the links to the partitions
	Key     string // public key file; if "" or missing, no signature is needed
	Cmdline string // of the kernel

	open func(name string) (partition, error)
}

// partition is a partition of the boot disk.
type partition interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Sync() error
	Size() (int64, error)
}

// RootVariable names a folder that stands for / in the paths of slots and updates. Tests keep slots in files there.
const RootVariable = "LUNAR_SLOT_ROOT"

// Rooted applies RootVariable to an absolute path.
func Rooted(path string) string { return os.Getenv(RootVariable) + path }

// Local returns the System of the machine that this process runs on.
func Local() (*System, error) {
	cmdline, err := os.ReadFile(Rooted("/proc/cmdline"))
	if err != nil {
		return nil, err
	}
	key := Rooted(DefaultKey)
	if _, err := os.Lstat(key); errors.Is(err, fs.ErrNotExist) {
		key = Rooted(ImageKey)
	}
	return &System{Dir: Rooted(DefaultDir), Key: key, Cmdline: string(cmdline)}, nil
}

// argument returns the last value of name on the kernel command line.
func (s *System) argument(name string) (value string) {
	for _, word := range strings.Fields(s.Cmdline) {
		if v, ok := strings.CutPrefix(word, name+"="); ok {
			value = v
		}
	}
	return value
}

// Booted returns the slot that the machine was booted from.
func (s *System) Booted() (string, error) {
	switch name := s.argument("lunar.slot"); name {
	case "a", "b":
		return name, nil
	case "":
		return "", fmt.Errorf("%w: the kernel command line has no lunar.slot", ErrNoAppliance)
	default:
		return "", fmt.Errorf("%w: lunar.slot=%s is neither a nor b", ErrNoAppliance, name)
	}
}

func otherThan(slot string) string {
	if slot == "a" {
		return "b"
	}
	return "a"
}

// Timeout returns how long a slot on trial may take to become ready.
func (s *System) Timeout() time.Duration {
	d, err := time.ParseDuration(s.argument("lunar.confirm-timeout") + "s")
	if err != nil || d <= 0 {
		return ConfirmTimeout
	}
	return d
}

// lock excludes other updates until the result is closed.
func (s *System) lock() (io.Closer, error) {
	f, err := os.OpenFile(filepath.Join(s.Dir, "update.lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: there is no %s", ErrNoAppliance, s.Dir)
	}
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = f.Close()
		return nil, ErrBusy
	}
	return updateLock{f}, nil
}

type updateLock struct{ *os.File }

// Close unlocks first: closing alone leaves the lock to a child that is between fork and exec.
func (l updateLock) Close() error {
	return errors.Join(unix.Flock(int(l.Fd()), unix.LOCK_UN), l.File.Close())
}

// openPartition opens a link below Dir. A slot is opened exclusively, which fails if it is mounted.
// It uses direct I/O, so that an update takes no page cache and verification reads the disk.
func (s *System) openPartition(name string, flags int) (partition, error) {
	if s.open != nil {
		return s.open(name)
	}
	if name != "env" {
		flags |= unix.O_EXCL | unix.O_DIRECT
	}
	f, err := os.OpenFile(filepath.Join(s.Dir, name), flags, 0)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("%w: %w", ErrNoAppliance, err)
	case errors.Is(err, unix.EBUSY):
		return nil, fmt.Errorf("slot %s is in use: unmount it: %w", name, err)
	case err != nil:
		return nil, err
	}
	return blockDevice{f}, nil
}

type blockDevice struct{ *os.File }

// Size returns the partition's size in bytes.
func (d blockDevice) Size() (int64, error) { return d.Seek(0, io.SeekEnd) }

// environment reads the loader's variables.
func (s *System) environment() (*grubEnv, error) {
	p, err := s.openPartition("env", os.O_RDONLY) // udev probes a partition whenever a writer closes it
	if err != nil {
		return nil, err
	}
	defer func() { _ = p.Close() }()
	block := make([]byte, blockSize)
	if _, err := p.ReadAt(block, blockOffset); err != nil {
		return nil, fmt.Errorf("read the loader's environment block: %w", err)
	}
	return parseEnvironment(block)
}

// store writes the variables durably. A power cut leaves the old or the new ones.
func (s *System) store(e *grubEnv) error {
	block, err := e.block()
	if err != nil {
		return err
	}
	p, err := s.openPartition("env", os.O_RDWR)
	if err != nil {
		return err
	}
	defer func() { _ = p.Close() }()
	tail := make([]byte, blockSize-sectorSize)
	if _, err := p.ReadAt(tail, blockOffset+sectorSize); err != nil {
		return fmt.Errorf("read the loader's environment block: %w", err)
	}
	if !bytes.Equal(tail, block[sectorSize:]) { // only a damaged block
		if _, err := p.WriteAt(block[sectorSize:], blockOffset+sectorSize); err != nil {
			return fmt.Errorf("write the loader's environment block: %w", err)
		}
	}
	if _, err := p.WriteAt(block[:sectorSize], blockOffset); err != nil {
		return fmt.Errorf("write the loader's environment block: %w", err)
	}
	if err := p.Sync(); err != nil {
		return fmt.Errorf("write the loader's environment block: %w", err)
	}
	return nil
}
