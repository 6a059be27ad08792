package uring

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"golang.org/x/sys/unix"
)

// Limits that Options are checked against.
const (
	MaxRings    = 64
	MaxInFlight = 8192
	MaxSockets  = 8192
	MaxFiles    = 1 << 16
	// MaxPosts bounds the functions that wait for a ring in Post.
	MaxPosts = 1 << 16
)

// Options sizes an Engine. The zero value of a field stands for its default.
type Options struct {
	Rings     int           // rings, each a thread; default 1
	Entries   int           // submission queue entries per ring, a power of two; default 256
	InFlight  int           // operations in the kernel per ring; default 256
	Queue     int           // operations that wait behind them per ring; default 4096
	Sockets   int           // attached sockets per ring; default 2048
	Files     int           // entries of the file table, at most RLIMIT_NOFILE; default 16384
	PoolBytes int64         // size of the buffer pool, a multiple of 1 MiB; default 64 MiB
	Deadline  time.Duration // of an Op that sets none; default 30 s
	Grace     time.Duration // from a cancellation to reporting an operation as held; default 1 s
	Spin      time.Duration // longest busy wait of a ring, or NoSpin; default 200 µs
	Log       *slog.Logger  // default slog.Default()
	// Priority is subtracted from the nice value of the rings' threads and their kernel workers. Without
	// CAP_SYS_NICE or room in RLIMIT_NICE they run as they are, and the log says so.
	Priority int
	// Clock returns the Clock for a ring. If it is nil, no operation is timed.
	Clock func(ring int) Clock
	// Blocks reports whether a block device can make the submitter wait, although io_uring asks it not to. Operations
	// on that device and its files are left to the kernel's worker threads. It may be nil.
	Blocks func(device uint64) bool
}

// NoSpin as Options.Spin disables busy waiting.
const NoSpin = time.Duration(-1)

// defaultFiles is enough for a node with thousands of open images, each a registered file. An entry
// costs 8 to 16 bytes of kernel memory per ring.
const defaultFiles = 16384

// clampFiles lowers Files to RLIMIT_NOFILE. The kernel refuses a larger table, and no more files
// could be open anyway.
func (o *Options) clampFiles() error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("uring: limit of descriptors: %w", err)
	}
	o.Files = int(min(uint64(o.Files), max(limit.Cur, 1)))
	return nil
}

// withDefaults fills the fields that are zero.
func (o Options) withDefaults() Options {
	o.Rings = cmp.Or(o.Rings, 1)
	o.Entries = cmp.Or(o.Entries, 256)
	o.InFlight = cmp.Or(o.InFlight, 256)
	o.Queue = cmp.Or(o.Queue, 4096)
	o.Sockets = cmp.Or(o.Sockets, 2048)
	o.Files = cmp.Or(o.Files, defaultFiles)
	o.PoolBytes = cmp.Or(o.PoolBytes, 64<<20)
	o.Deadline = cmp.Or(o.Deadline, 30*time.Second)
	o.Grace = cmp.Or(o.Grace, time.Second)
	o.Spin = cmp.Or(o.Spin, defaultSpin)
	if o.Log == nil {
		o.Log = slog.Default()
	}
	return o
}

// Validate returns an error for the first invalid field. Zero fields count as their defaults.
func (o Options) Validate() error {
	o = o.withDefaults()
	for _, f := range [...]struct {
		name          string
		value, lo, hi int64
	}{
		{"Rings", int64(o.Rings), 1, MaxRings},
		{"Entries", int64(o.Entries), 8, 32768},
		{"InFlight", int64(o.InFlight), 1, MaxInFlight},
		{"Queue", int64(o.Queue), 1, 1 << 20},
		{"Sockets", int64(o.Sockets), 1, MaxSockets},
		{"Files", int64(o.Files), 1, MaxFiles},
		{"PoolBytes", o.PoolBytes, slabSize, 1 << 40},
		{"Deadline", int64(o.Deadline), int64(time.Millisecond), int64(24 * time.Hour)},
		{"Grace", int64(o.Grace), int64(time.Millisecond), int64(time.Hour)},
		{"Priority", int64(o.Priority), 0, maxPriority},
		{"Spin", int64(o.Spin), int64(NoSpin), int64(time.Millisecond)},
	} {
		if f.value < f.lo || f.value > f.hi {
			return fmt.Errorf("uring: Options.%s is %d: give %d to %d: %w", f.name, f.value, f.lo, f.hi, ErrInvalid)
		}
	}
	if o.Entries&(o.Entries-1) != 0 {
		return fmt.Errorf("uring: Options.Entries is %d: give a power of two: %w", o.Entries, ErrInvalid)
	}
	if o.PoolBytes%slabSize != 0 {
		return fmt.Errorf("uring: Options.PoolBytes is %d: give a multiple of %d: %w", o.PoolBytes, slabSize, ErrInvalid)
	}
	return nil
}
