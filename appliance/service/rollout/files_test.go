package rollout

import (
	"io"
	"testing"

	"lunar/internal/limittest"
)

// void reads and writes any number of bytes without touching them.
type void struct{}

func (void) Read(p []byte) (int, error)  { return len(p), nil }
func (void) Write(p []byte) (int, error) { return len(p), nil }
func (void) Sync() error                 { return nil }

func TestLimitsOfBundles(t *testing.T) {
	receive := func(size, free int64) error {
		return copyBundle(void{}, io.LimitReader(void{}, size), func() (int64, error) { return free, nil })
	}
	limittest.Max(t, int64(maxBundle), "larger than", func(size int64) error { return receive(size, spaceReserve) })
	limittest.Min(t, int64(spaceReserve), "insufficient space", func(free int64) error { return receive(1, free) })
}
