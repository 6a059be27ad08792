package lab

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// memoryFile returns a memfd of fixed size. A cut path points past its end, where writes fail.
func memoryFile(size int64) (*os.File, error) {
	if have := availableMemory(); have < 2*size {
		return nil, fmt.Errorf("it needs up to %d bytes of memory, %d are free", size, have)
	}
	return newMemoryFile(size)
}

// newMemoryFile is memoryFile for a file that stays nearly empty.
func newMemoryFile(size int64) (*os.File, error) {
	return namedMemoryFile(fmt.Sprintf("lunar-lun-%d-%d", os.Getpid(), lunCounter.Add(1)), size)
}

func namedMemoryFile(name string, size int64) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, err
	}
	memory := os.NewFile(uintptr(fd), "memory")
	defer memory.Close() //nolint:errcheck // it is opened once more
	if err := memory.Truncate(size); err != nil {
		return nil, err
	}
	if _, err := unix.FcntlInt(memory.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_GROW|unix.F_SEAL_SHRINK); err != nil {
		return nil, err
	}
	return os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", fd), os.O_RDWR, 0) // reopened for direct I/O
}

// diskFile returns a file in the lab's folder, which is either sparse or fully allocated.
func (l *Lab) diskFile(name string, size int64, sparse bool) (*os.File, error) {
	file, err := os.OpenFile(l.Path(name), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if sparse {
		err = file.Truncate(size)
	} else {
		err = unix.Fallocate(int(file.Fd()), 0, 0, size)
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// lunCounter numbers the LUNs of this process.
var lunCounter atomic.Uint32
