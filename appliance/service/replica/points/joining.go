package points

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"slices"

	"lunar/appliance/service/replica/stream"
	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A large new image joins a replica over several points, so that its first copy does not delay the points of the other
// images. Each of those points has a longer prefix of the image, with the changes to the earlier prefix. The rest of
// the standby's file is undefined, and nothing but the next transfer uses the image until it is complete.

// prefixUnit is a multiple of every sector size.
const prefixUnit = 1 << 20

// Joining bounds what the next point adds of new images. The zero value means no bound.
type Joining struct {
	Base   string // Stored of the newest point that the standby has
	Budget int64  // bytes of data
}

// copied returns the length of the image's prefix that the point has.
func (im *pointImage) copied() int64 { return layout.Sectors(im.Size - im.Pending) }

// deferNewImages sets Pending for the new images that exceed the budget. An image that was complete stays complete.
func (g *groupVolume) deferNewImages(ctx context.Context, s *storedPoint, j Joining) error {
	copied, err := g.copiedPrefixes(ctx, j.Base)
	if isLost(err) {
		return nil
	} else if err != nil {
		return err
	}
	var joining []int
	for i := range s.Images {
		if copied[s.Images[i].Key] != math.MaxInt64 {
			joining = append(joining, i)
		}
	}
	// Clones follow their origins, and small images do not wait for large images.
	origins := s.usableOrigins()
	holds := bytes.Repeat([]byte{holdsBase}, len(s.Images))
	for _, i := range joining {
		if origins[i] >= 0 && copied[s.Images[origins[i]].Key] != math.MaxInt64 {
			holds[i] = holdsOrigin
		}
	}
	rounds, _ := s.rounds(string(holds))
	slices.SortStableFunc(joining, func(a, b int) int {
		return cmp.Or(cmp.Compare(rounds[a], rounds[b]), cmp.Compare(s.Images[a].Used, s.Images[b].Used))
	})
	snapshots := g.newSnapshotIndex()
	for _, i := range joining {
		im, at := &s.Images[i], origins[i]
		if at >= 0 && s.Images[at].Pending > 0 && copied[im.Key] == 0 {
			im.Pending = im.Size
			continue
		}
		data, err := g.ownData(ctx, snapshots, s, i, at)
		if err != nil {
			return err
		}
		for _, d := range data.Intersect(layout.Span(copied[im.Key], im.copied())) {
			if d.Len > j.Budget {
				im.Pending = im.Size - min(d.Off+j.Budget, im.Size-1)/prefixUnit*prefixUnit
				s.Version = joiningVersion
				j.Budget = 0
				break
			}
			j.Budget -= d.Len
		}
	}
	return nil
}

// ownData returns the data of a point's image that its origin lacks. origin is an index, or -1.
func (g *groupVolume) ownData(
	ctx context.Context, snapshots *snapshotIndex, s *storedPoint, image, origin int,
) (layout.Ranges, error) {
	if err := snapshots.load(ctx); err != nil {
		return nil, err
	}
	var base protocol.Snapshot
	if origin >= 0 {
		base = snapshots.byID[s.Files[origin]]
	}
	basis, m, err := g.mapImage(ctx, snapshots.byID[s.Files[image]], base, holdsBase)
	data := coordinator.RangesOf(m.Data)
	if basis == stream.Base {
		data = data.Intersect(coordinator.RangesOf(m.Changes))
	}
	return data, err
}

// copiedPrefixes returns, by key, how much of each image the base has. It is math.MaxInt64 for the images that are
// complete there or in the newest point, which may have arrived without an acknowledgment.
func (g *groupVolume) copiedPrefixes(ctx context.Context, base string) (map[string]int64, error) {
	all, err := g.newestFirst(ctx)
	if err != nil {
		return nil, err
	}
	copied := map[string]int64{}
	for _, stored := range slices.Compact(append([]string{base}, all[:min(1, len(all))]...)) {
		s, err := g.readStored(ctx, pointsFolder, stored)
		if err != nil {
			return nil, err
		}
		for i := range s.Images {
			if im := &s.Images[i]; im.Pending == 0 {
				copied[im.Key] = math.MaxInt64
			} else if stored == base {
				copied[im.Key] = im.copied()
			}
		}
	}
	return copied, nil
}

// limitToCopied confines a transfer to the prefix of now, and makes it compare what lies beyond the prefix of before.
// before is zero if the transfer has no base.
func limitToCopied(im *stream.SourceImage, before, now *pointImage) {
	if before.Pending == 0 && now.Pending == 0 {
		return
	}
	end := now.copied()
	im.Map.Data = clip(im.Map.Data, 0, end)
	if im.Basis == stream.Empty {
		return
	}
	trusted := min(before.copied(), end) / prefixUnit * prefixUnit
	im.Basis = stream.Similar
	im.Map.Changes = clip(im.Map.Changes, 0, trusted)
	if trusted < end {
		im.Map.Changes = append(im.Map.Changes, coordinator.Change{Range: layout.Range{Off: trusted, Len: end - trusted}})
	}
}

func clip(ranges []coordinator.Change, from, to int64) (clipped []coordinator.Change) {
	for _, r := range ranges {
		if off, end := max(r.Off, from), min(r.End(), to); off < end {
			r.Range = layout.Range{Off: off, Len: end - off}
			clipped = append(clipped, r)
		}
	}
	return clipped
}

// dropIncomplete removes the images that are still joining, and returns their paths.
func (p *wholePoint) dropIncomplete() (paths []string) {
	for i := len(p.Images) - 1; i >= 0; i-- {
		if p.Images[i].Pending > 0 {
			paths = append(paths, p.Images[i].path())
			p.Images = slices.Delete(p.Images, i, i+1)
			p.files = slices.Delete(p.files, i, i+1)
		}
	}
	p.trim()
	return paths
}
