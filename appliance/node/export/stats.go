package export

import (
	"cmp"
	"slices"
	"strings"

	"lunar/appliance/internal/metrics"
	"lunar/datapath/trace"
)

// Count counts targets and their LUNs.
func (tbl *Table) Count() (targets, luns int) {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	for _, t := range tbl.targets {
		luns += len(t.luns)
	}
	return len(tbl.targets), luns
}

// CountLUNs fills in the numbers of targets and LUNs.
func (tbl *Table) CountLUNs(s *metrics.Stats) {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	s.Targets = len(tbl.targets)
	for _, t := range tbl.targets {
		s.LUNs += len(t.luns)
		for _, l := range t.luns {
			if l.unit == nil {
				s.LUNsUnavailable++
			}
		}
	}
}

// LUNStats returns each LUN for the metrics, sorted by target and number.
func (tbl *Table) LUNStats() []metrics.LUNStats {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	var out []metrics.LUNStats
	names := tbl.deps.Volumes.Names()
	for _, t := range tbl.targets {
		for number, l := range t.luns {
			one := metrics.LUNStats{Target: t.name, Number: number, Image: "/" + l.record.Path, Available: l.unit != nil}
			one.Image = names[l.record.VolumeID] + one.Image
			if l.unit != nil {
				one.Size = l.unit.size.Load()
			}
			out = append(out, one)
		}
	}
	slices.SortFunc(out, func(a, b metrics.LUNStats) int {
		return cmp.Or(cmp.Compare(a.Target, b.Target), cmp.Compare(a.Number, b.Number))
	})
	return out
}

// LUNImages maps each LUN to its image, as VOLUME/PATH, and its volume.
type LUNImages map[LUNKey]LUNImage

// LUNKey names a LUN of a target.
type LUNKey struct {
	Target string
	LUN    uint16
}

// LUNImage names the image behind a LUN, and its volume.
type LUNImage struct{ Image, Volume string }

// LUNImages returns the image of each LUN.
func (tbl *Table) LUNImages() LUNImages {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	out, names := LUNImages{}, tbl.deps.Volumes.Names()
	for _, t := range tbl.targets {
		for number, l := range t.luns {
			e := LUNImage{Volume: names[l.record.VolumeID]}
			e.Image, _ = imageName(cmp.Or(e.Volume, "?"), l.record.Path)
			out[LUNKey{t.name, number}] = e
		}
	}
	return out
}

// Of returns the image of a traced command's LUN, or zero.
func (e LUNImages) Of(k trace.Key) LUNImage { return e[LUNKey{strings.ToLower(k.Target), k.LUN}] }
