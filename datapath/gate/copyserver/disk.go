package copyserver

import (
	"errors"
	"io"

	"golang.org/x/sys/unix"

	"lunar/datapath/gate/link"
)

// ErrClaimed means that the disk is in use: mounted, claimed by another program, or still executing the requests of a
// previous server. A claim can also outlast its server by a moment, so try again.
var ErrClaimed = errors.New("the disk is in use")

// fileSector is the sector size of a regular file.
const fileSector = 512

// disk is an open and claimed block device or regular file.
type disk struct {
	fd     int
	block  bool
	number uint64 // of a block device
}

func claim(path string) (disk, error) {
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_DIRECT|unix.O_EXCL|unix.O_CLOEXEC, 0)
	if errors.Is(err, unix.EBUSY) {
		return disk{}, ErrClaimed
	}
	if err != nil {
		return disk{}, err
	}
	d := disk{fd: fd}
	if err := d.identify(); err != nil {
		return disk{}, errors.Join(err, unix.Close(fd))
	}
	return d, nil
}

// identify finds the kind of the disk. O_EXCL does not claim a regular file, so that gets a lock, which lasts as long.
func (d *disk) identify() error {
	var st unix.Stat_t
	if err := unix.Fstat(d.fd, &st); err != nil {
		return err
	}
	d.block = st.Mode&unix.S_IFMT == unix.S_IFBLK
	if d.block {
		d.number = st.Rdev
		return nil
	}
	err := unix.Flock(d.fd, unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrClaimed
	}
	return err
}

// geometry returns the present size and sector sizes.
func (d disk) geometry() (link.Disk, error) {
	size, err := unix.Seek(d.fd, 0, io.SeekEnd)
	if err != nil {
		return link.Disk{}, err
	}
	if !d.block {
		return link.Disk{Size: size, LogicalSector: fileSector, PhysicalSector: fileSector}, nil
	}
	logical, err := unix.IoctlGetUint32(d.fd, unix.BLKSSZGET)
	if err != nil {
		return link.Disk{}, err
	}
	physical, err := unix.IoctlGetUint32(d.fd, unix.BLKPBSZGET)
	return link.Disk{Size: size, LogicalSector: int64(logical), PhysicalSector: int64(physical)}, err
}
