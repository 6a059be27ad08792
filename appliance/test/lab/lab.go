package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"
)

// Lab is a folder and what runs in it. Its methods may be called from several goroutines.
type Lab struct {
	// Dir holds state, logs and disks.
	Dir string
	// Bin holds lunard and lunarctl.
	Bin string
	// Recording, if set before nodes start, is the file in which they record their API calls.
	Recording string
	// FinishDelay keeps the snapshots of nodes that start later unfinished for so long, unless
	// somebody waits for them. Only programs with the checks of invariants heed it.
	FinishDelay time.Duration
	// LayoutMemory likewise replaces coordinator.MaxLayoutMemory, unless it is 0.
	LayoutMemory int64
	// DefragmentDelay replaces the minutes before and between the searches for fragmented images on nodes that start
	// later, and lets those nodes defragment images with few extents. It needs the build tag invariants.
	DefragmentDelay time.Duration
	// DaemonEnv is added to the environment of the nodes that start later.
	DaemonEnv []string
	// NoReadCache turns the read cache off on the nodes that are created later, so that their reads reach the disk.
	NoReadCache bool
	// PinKernels sets kernel.Config.Pinned for later boots. It serves tests that start many programs there.
	PinKernels bool
	// ClockAhead sets kernel.Config.ClockAhead for later boots.
	ClockAhead time.Duration

	kernelHosts byte // how many KernelHost has made

	mu       sync.Mutex
	closers  []func() error // guarded by mu; ended in reverse order
	daemons  []*Process     // guarded by mu; every lunard that was started
	launched int            // guarded by mu; numbers the log files
}

// Open makes dir, which must be short enough for a unix socket below it, and returns its Lab.
func Open(dir, bin string) (*Lab, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("lab: loop devices and mounts need root: run it as root")
	}
	abs, err := filepath.Abs(dir)
	if err != nil {
		return nil, fmt.Errorf("lab: %w", err)
	}
	if err := os.MkdirAll(abs, 0o700); err != nil {
		return nil, fmt.Errorf("lab: %w", err)
	}
	absBin, err := filepath.Abs(bin)
	if err != nil {
		return nil, fmt.Errorf("lab: %w", err)
	}
	return &Lab{Dir: abs, Bin: absBin}, nil
}

// Path returns the path of name in the lab's folder.
func (l *Lab) Path(name string) string { return filepath.Join(l.Dir, name) }

// Close ends what the lab owns, newest first, and reports every failure. The folder stays.
func (l *Lab) Close() error {
	var errs []error
	for {
		l.mu.Lock()
		n := len(l.closers)
		if n == 0 {
			l.mu.Unlock()
			return errors.Join(errs...)
		}
		last := l.closers[n-1]
		l.closers = l.closers[:n-1]
		l.mu.Unlock()
		errs = append(errs, last())
	}
}

func (l *Lab) onClose(closer func() error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closers = append(l.closers, closer)
}

func (l *Lab) logPath(name string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.launched++
	return l.Path(fmt.Sprintf("%02d-%s.log", l.launched, filepath.Base(name)))
}
