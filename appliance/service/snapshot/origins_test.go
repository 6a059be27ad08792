package snapshot

import (
	"context"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// TestFindOrigins gives clones of two templates their own blocks, and adds up what the copies would store.
func TestFindOrigins(t *testing.T) {
	const blocks, unit = 500, 1 << 20
	for seed := range uint64(40) {
		random := rand.New(rand.NewPCG(seed, 0))
		layouts, used := map[protocol.ImageID][]int64{}, int64(0)
		var all []protocol.Snapshot
		for id := protocol.ImageID(1); id <= 42; id++ {
			template := layouts[2-id%2]
			for i := range blocks + min(len(template), random.IntN(40)) {
				if i < len(template) && random.IntN(20) > 0 {
					layouts[id] = append(layouts[id], template[i])
					continue
				}
				used++
				layouts[id] = append(layouts[id], used)
			}
			all = append(all, protocol.Snapshot{ID: id})
		}
		sample := func(_ context.Context, of protocol.Snapshot) (s layout.Sample, _ error) {
			for i, at := range layouts[of.ID] {
				s.Add(layout.Extent{FileOff: int64(i) * unit, DevOff: at * unit, Len: unit, State: layout.Shared})
			}
			return s, nil
		}
		copied, fresh := all[:seed%3], all[seed%3:]
		random.Shuffle(len(fresh), reflect.Swapper(fresh))
		stored := int64(len(copied)) * blocks
		waiting := slices.Clone(fresh)
		for _, d := range FindOrigins(t.Context(), sample, copied, fresh) {
			if slices.Contains(waiting, d.Origin) {
				t.Fatalf("seed %d: image %d comes before its origin", seed, d.Image.ID)
			}
			waiting = slices.DeleteFunc(waiting, func(s protocol.Snapshot) bool { return s == d.Image })
			for i, at := range layouts[d.Image.ID] {
				if origin := layouts[d.Origin.ID]; i >= len(origin) || origin[i] != at {
					stored++
				}
			}
		}
		if len(waiting) > 0 || stored > used*105/100 {
			t.Errorf("seed %d: %d blocks are stored for %d; %d images are missing", seed, stored, used, len(waiting))
		}
	}
}
