package md

import (
	"io/fs"
	"os"
	"testing"

	"lunar/datapath/device/loopdev"
)

func TestAssembleFromResyncsWhatAnyBitmapMarks(t *testing.T) {
	loopdev.NeedsDirect(t)
	const marked, unmarked = 9 * mib, 21 * mib
	for name, c := range map[string]struct {
		how          Recovery
		wantUnmarked byte
	}{"by bitmap": {ByBitmap, 2}, "in full": {InFull, 0}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, 512)
			follower, source := r.newCopy(testDisk, 0), r.newCopy(testDisk, 1) // md would prefer the first
			withFile(t, follower.Path, func(f *os.File) error {
				raw, err := readRaw(f, testDisk)
				if err != nil {
					return err
				}
				raw.Events++ // the crash has kept the last superblock from the source
				if err := raw.write(f); err != nil {
					return err
				}
				return raw.writeBitmap(f, 0, 1, Range{marked, blockSize})
			})
			must(t, write(follower.Path, marked, 1))
			must(t, write(follower.Path, unmarked, 2))
			must(t, r.AssembleFrom(t.Context(), source.Leg, []Leg{follower.Leg}, c.how))
			holds(t, r.Path(), marked, 0)
			failsWith(t, r.AssembleFrom(t.Context(), source.Leg, []Leg{follower.Leg}, c.how), fs.ErrExist)
			r.settle()
			r.stop()
			source.holds(marked, 0)
			follower.holds(marked, 0)
			follower.holds(unmarked, c.wantUnmarked)
			if !source.superblock().SameStop(follower.superblock()) {
				t.Errorf("%+v\n%+v", source.superblock(), follower.superblock())
			}
		})
	}
}
