package snapshot

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Nothing records of which image a clone was made, and that image may be gone. Backups and replicas therefore look for
// shared blocks. The result is only a hint: they compare a clone with its origin exactly, so any origin gives a
// correct copy.
const (
	copiedSampleTime = 30 * time.Second // for all images that have a copy already
	minOriginShare   = 16               // an origin has at least this fraction of a clone's data
)

// Sampler is Coordinator.SampleSnapshot.
type Sampler func(context.Context, protocol.Snapshot) (layout.Sample, error)

// Derivation is an image, and the image on whose copy its own copy can build. Origin may be zero.
type Derivation struct{ Image, Origin protocol.Snapshot }

type sampledImage struct {
	protocol.Snapshot
	layout.Sample
	popularity int64 // its blocks, each counted for every other new image that has the block
}

// FindOrigins returns the new images, each after its origin if the origin is new too. An image that cannot be sampled
// has no origin. Of the copied images, it examines the smallest first, because clones only grow.
func FindOrigins(ctx context.Context, sample Sampler, copied, fresh []protocol.Snapshot) []Derivation {
	if len(fresh) == 0 {
		return nil
	}
	if len(copied)+len(fresh) == 1 {
		return []Derivation{{Image: fresh[0]}}
	}
	search := originSearch{users: map[layout.SampledBlock][]levelCount{}}
	for _, s := range fresh {
		im := &sampledImage{Snapshot: s}
		im.Sample, _ = sample(ctx, s) // its copy reports the error
		search.addFresh(im)
	}
	ctx, cancel := context.WithTimeout(ctx, copiedSampleTime)
	defer cancel()
	bySize := func(a, b protocol.Snapshot) int { return cmp.Compare(a.Size, b.Size) }
	for _, s := range slices.SortedStableFunc(slices.Values(copied), bySize) {
		if len(search.users) == 0 || ctx.Err() != nil {
			break
		}
		if blocks, err := sample(ctx, s); err == nil {
			search.copied = append(search.copied, &sampledImage{Snapshot: s, Sample: blocks})
		}
	}
	return search.derive()
}

type originSearch struct {
	copied, fresh []*sampledImage
	users         map[layout.SampledBlock][]levelCount // among the new images
}

// levelCount counts the samples of one level that have a block.
type levelCount struct {
	level uint8
	count int32
}

func (o *originSearch) addFresh(im *sampledImage) {
	o.fresh = append(o.fresh, im)
	for _, b := range im.Blocks {
		if i := slices.IndexFunc(o.users[b], func(u levelCount) bool { return u.level == im.Level }); i >= 0 {
			o.users[b][i].count++
		} else {
			o.users[b] = append(o.users[b], levelCount{im.Level, 1})
		}
	}
}

// rank puts templates first: a template has all that its clones share, and nothing else. self is how often each of
// the images is counted in users.
func (o *originSearch) rank(all []*sampledImage, self int64) {
	for _, im := range all {
		for _, b := range im.Blocks {
			for _, u := range o.users[b] {
				im.popularity += int64(u.count) << max(u.level, im.Level)
			}
			im.popularity -= self << im.Level
		}
	}
	slices.SortStableFunc(all, func(a, b *sampledImage) int {
		if a.popularity == 0 && b.popularity == 0 {
			return 0
		}
		return cmp.Or(cmp.Compare(b.popularity, a.popularity), cmp.Compare(a.Bytes(), b.Bytes()))
	})
}

// derive compares each new image only with the first owners of its blocks, so the work is not quadratic.
func (o *originSearch) derive() (all []Derivation) {
	o.rank(o.copied, 0)
	o.rank(o.fresh, 1)
	ranked := slices.Concat(o.copied, o.fresh)
	owners := map[layout.SampledBlock]int{}
	for i, im := range ranked {
		candidates := map[int]bool{}
		for _, b := range im.Blocks {
			if owner, ok := owners[b]; ok {
				candidates[owner] = true
			} else if len(o.users[b]) > 0 {
				owners[b] = i
			}
		}
		if i < len(o.copied) {
			continue
		}
		d, most := Derivation{Image: im.Snapshot}, im.Bytes()/minOriginShare
		for _, c := range slices.Sorted(maps.Keys(candidates)) {
			if shared := im.Shared(&ranked[c].Sample); c < i && shared > most {
				d.Origin, most = ranked[c].Snapshot, shared
			}
		}
		all = append(all, d)
	}
	return all
}
