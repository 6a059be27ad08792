package datapath

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/seeds"
)

// TestPowerCutsUnderWrites shuts the mount down without a log flush at random moments during first
// writes, overwrites, writes to shared blocks, unmaps and flushes, of whole and partial blocks.
// Acknowledged writes must survive, flushed or not, the clone must be unchanged, and the file
// system clean at the end. LUNAR_RUNS sets the number of cuts.
func TestPowerCutsUnderWrites(t *testing.T) {
	cuts, seed := uint64(6), seeds.One(t)
	_, _ = fmt.Sscan(os.Getenv("LUNAR_RUNS"), &cuts)
	forEachFileSystem(t, func(t *testing.T, fs filesystem.Type) {
		loop := scratchDevice(t, fs, 400*mib)
		s, dice, done := newSectorModel(), rand.New(rand.NewPCG(seed, 0)), int64(0)
		var cloned []uint32
		for epoch := range cuts + 1 {
			n := start(t, loop.Path, epoch+1) // replays the log
			if epoch == 0 {
				if err := n.vol.Create(ctx, "a", protocol.CreateOptions{Size: sectorCount * sectorSize}); err != nil {
					t.Fatal(err)
				}
			}
			im := n.open("a")
			s.check(t, im)
			if fs == filesystem.XFS {
				if epoch > 0 {
					clone := n.open("clone")
					versions(t, clone, cloned, cloned)
					if err := errors.Join(clone.Close(ctx), n.vol.Delete(ctx, "clone")); err != nil {
						t.Fatal(err)
					}
				}
				if err := n.vol.Clone(ctx, "a", "clone"); err != nil {
					t.Fatal(err)
				}
				cloned = copyVersions(s.acked)
			}
			if epoch == cuts {
				if err := im.Close(ctx); err != nil {
					t.Fatal(err)
				}
				n.stop()
				break
			}
			cut := time.AfterFunc(time.Duration(dice.IntN(200_000))*time.Microsecond, func() { _ = n.coord.Shutdown() })
			some, _ := s.work(im, dice.Uint64(), nil)
			done += some
			cut.Stop()
			n.stopAfterPowerFailure(im)
		}
		checkFileSystem(t, loop.Path, fs)
		if t.Logf("%d changes were acknowledged", done); done == 0 {
			t.Error("nothing was acknowledged")
		}
	})
}
