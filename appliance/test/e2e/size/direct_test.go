package size

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
	"lunar/internal/seeds"
)

const directReadsBar = 95 // percent

// A snapshot revokes only write access, so a node that does not coordinate keeps reading from the disk itself.
func TestDirectReadsAfterSnapshot(t *testing.T) {
	s := newSite(t)
	random := rand.New(rand.NewPCG(seeds.One(t), 1))
	s.eachSize(0, func(t *testing.T, im *image) {
		s.export(im)
		n := s.follower()
		h := s.connect(n, im)
		// directShare reads for a second, after first has returned. The working set is 10 GiB, spread over the image.
		directShare := func(first func()) (share float64, reads int) {
			const windows = 10
			before := s.ioCounters(n)
			first()
			for began := time.Now(); time.Since(began) < time.Second; reads++ {
				window := im.size / gib * random.Int64N(windows) / windows * gib
				s.check(h.read(window + random.Int64N(min(gib, im.size)/load.Block)*load.Block))
			}
			after := s.ioCounters(n)
			direct := after.DirectReads - before.DirectReads
			return 100 * float64(direct) / float64(max(1, direct+after.RedirectedReads-before.RedirectedReads)), reads
		}
		s.check(h.awaitExtentMap())
		for _, format := range []api.SnapshotFormat{api.FormatCopyBeforeWrite, api.FormatReflink} {
			s.useFormat(format)
			name := im.path + "-" + string(format)
			var readsBefore int
			s.check(lab.Poll(waitLimit, func() error {
				share, reads := directShare(func() {})
				readsBefore = reads
				if share < 100 {
					return fmt.Errorf("before the snapshot, %.0f %% of reads are direct", share)
				}
				return nil
			}))
			share, reads := directShare(func() {
				_, err := n.API.CreateSnapshot(s.ctx, api.CreateSnapshot{Images: []string{im.name()}, Name: name})
				s.check(err)
			})
			t.Logf("%.1f %% of %d reads were direct in the second after a %s snapshot; %d reads before it",
				share, reads, format, readsBefore)
			if 2*reads < readsBefore {
				bars.Missed(t, "%d reads in the second after a snapshot; the bar is half of the %d before it",
					reads, readsBefore)
			}
			if share < directReadsBar {
				bars.Missed(t, "%.1f %% of reads were direct; the bar is %d %%", share, directReadsBar)
			}
		}
	})
}
