package coordinator_test

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/loopdev"
	"lunar/datapath/uring"
)

// An image that the engine's rings still have open keeps its file system mounted, and delays a handover. Linux 6.1
// releases a fixed file only after a second. A lock shows whether the file is still open.
func TestEngineReleasesAFileAtOnce(t *testing.T) {
	loopdev.NeedsDirect(t)
	engine, path := newEngine(t, uring.Options{}), filepath.Join(t.TempDir(), "image")
	for range 2 {
		file, err := os.Create(path)
		must(t, err)
		must(t, unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB))
		registered, err := engine.Register(int(file.Fd()))
		must(t, err)
		must(t, registered.Close(), file.Close())
	}
}
