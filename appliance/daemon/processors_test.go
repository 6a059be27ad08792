package daemon

import (
	"runtime"
	"testing"

	"lunar/netft"
)

// The test must not run in parallel, since it changes a setting of the process.
func TestDaemonHasSparePs(t *testing.T) {
	before := runtime.GOMAXPROCS(1)
	t.Cleanup(func() { runtime.GOMAXPROCS(before) })
	b := newTestNode(t)
	b.start()
	want := runtime.NumCPU() + b.config.Engine.Rings + netft.SparePs
	if got := runtime.GOMAXPROCS(0); got != want {
		t.Errorf("GOMAXPROCS is %d, want %d", got, want)
	}
}
