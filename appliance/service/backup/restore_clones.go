package backup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/images"
	"lunar/appliance/service/transfer"
	"lunar/datapath/protocol"
)

// restoreOrigin is an image on the target volume that probably has most of a copy's data. It may be zero.
type restoreOrigin struct {
	path  string
	saved *archive.Copy // of that image
	unit  int64         // the volume's allocation unit
}

// use calls restore with the origin, and again without the origin if the origin has failed.
func (o restoreOrigin) use(ctx context.Context, restore func(context.Context, restoreOrigin) error) error {
	if o.saved != nil {
		if err := restore(transfer.WithOrigin(ctx, o.path), o); !errors.Is(err, transfer.ErrOrigin) {
			return err
		}
	}
	return restore(ctx, restoreOrigin{})
}

// liveOrigin chooses the origin for a copy that is restored alone, as the named image. It takes no thick image, whose
// writes would then need new space.
func (svc *Service) liveOrigin(ctx context.Context, c *archive.Copy, name string) (origin restoreOrigin) {
	volume, _, _ := strings.Cut(name, "/")
	_ = svc.deps.Volumes.With(volume, func(v *volumes.Volume, att *volumes.Attachment) error { // the import reports it
		all, err := att.IO.List(ctx)
		present := map[string]protocol.Stat{}
		for _, f := range all {
			present[f.Path] = f
		}
		relatives := archive.Relatives{}
		for _, other := range c.Neighbours() {
			if present[other.Path].ID != 0 {
				relatives.Add(other)
			}
		}
		closest := relatives.Closest(c)
		if closest == nil {
			return err
		}
		thick, err := images.IsThick(ctx, att, present[closest.Path])
		if err == nil && !thick {
			origin = restoreOrigin{closest.Path, closest, v.AllocationUnit()}
		}
		return err
	})
	return origin
}

// planClones chooses the sequence of the images, and their origins.
func (r *volumeRestore) planClones() {
	r.origins = make([]restoreOrigin, len(r.copies))
	divergence := make([]int64, len(r.copies))
	for i, c := range r.copies {
		r.sequence = append(r.sequence, i)
		divergence[i] = c.Divergence()
	}
	slices.SortStableFunc(r.sequence, func(a, b int) int { return cmp.Compare(divergence[a], divergence[b]) })
	if !r.v.Record().Abilities().Snapshots {
		return
	}
	relatives, paths := archive.Relatives{}, map[*archive.Copy]string{}
	for _, i := range r.sequence {
		c := r.copies[i]
		origin := relatives.Closest(c)
		r.origins[i] = restoreOrigin{paths[origin], origin, r.v.AllocationUnit()}
		relatives.Add(c)
		paths[c] = r.setup.Images[i].Path
	}
}

// estimateSpace sets the result's Needed. It reads tables only until all fits: with restic, each file takes a second.
// The clones of a thick image look thick too, and become thin if nothing else helps.
func (r *volumeRestore) estimateSpace(ctx context.Context) error {
	out, thinned := &r.result, false
	out.Needed = r.mostNeeded()
	for _, thick := range []bool{false, true} {
		for i, c := range r.copies {
			im, origin := &out.Images[i], r.origins[i]
			tight := out.Needed > out.Free || thick && thinned
			if !tight || im.Kept || im.Thick != thick || thick && origin.saved == nil {
				continue
			}
			var data int64
			count := func() (err error) { data, err = c.DataBytes(ctx, origin.saved, origin.unit); return err }
			if err := r.read(ctx, c, count); err != nil {
				return err
			}
			out.Needed -= max(0, c.Size-data)
			if thick {
				im.Thick, thinned = false, true
				r.warn("%s is restored as a thin clone of %s, since the volume is too small otherwise", im.Image, origin.path)
			}
		}
	}
	return nil
}
