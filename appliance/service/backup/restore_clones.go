package backup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/transfer"
)

// restoreOrigin is an image on the target volume that probably has most of a copy's data. It may be zero.
type restoreOrigin struct {
	path  string
	saved *archive.Copy // of that image
}

// use calls restore with the origin, and again without the origin if the origin has failed.
func (o restoreOrigin) use(ctx context.Context, restore func(context.Context, *archive.Copy) error) error {
	if o.saved != nil {
		if err := restore(transfer.WithOrigin(ctx, o.path), o.saved); !errors.Is(err, transfer.ErrOrigin) {
			return err
		}
	}
	return restore(ctx, nil)
}

// liveOrigin chooses the origin for a copy that is restored alone, as the named image.
func (svc *Service) liveOrigin(ctx context.Context, c *archive.Copy, name string) restoreOrigin {
	volume, _, _ := strings.Cut(name, "/")
	present := map[string]bool{}
	_ = svc.volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error { // the import reports it
		all, err := att.IO.List(ctx)
		for _, f := range all {
			present[f.Path] = true
		}
		return err
	})
	relatives := archive.Relatives{}
	for _, other := range c.Neighbours() {
		if present[other.Path] {
			relatives.Add(other)
		}
	}
	if closest := relatives.Closest(c); closest != nil {
		return restoreOrigin{closest.Path, closest}
	}
	return restoreOrigin{}
}

// planClones chooses the sequence of the images, and their origins.
func (r *volumeRestore) planClones(ctx context.Context) error {
	r.origins = make([]restoreOrigin, len(r.copies))
	divergence := make([]int64, len(r.copies))
	for i, c := range r.copies {
		r.sequence = append(r.sequence, i)
		divergence[i] = c.Divergence()
	}
	slices.SortStableFunc(r.sequence, func(a, b int) int { return cmp.Compare(divergence[a], divergence[b]) })
	if r.v.Record().FileSystem != "xfs" {
		return nil
	}
	relatives, paths := archive.Relatives{}, map[*archive.Copy]string{}
	for _, i := range r.sequence {
		c := r.copies[i]
		origin := relatives.Closest(c)
		if im := &r.result.Images[i]; origin != nil && im.Thick {
			// The clone of a thick image looks thick too, but has no space reserved until it has diverged.
			all, own, err := r.dataBytes(ctx, c, origin)
			if err != nil {
				return err
			}
			im.Thick = own > all/2
		}
		r.origins[i] = restoreOrigin{paths[origin], origin}
		relatives.Add(c)
		paths[c] = r.setup.Images[i].Path
	}
	return nil
}

func (r *volumeRestore) dataBytes(ctx context.Context, c, origin *archive.Copy) (all, own int64, err error) {
	err = r.read(ctx, c, func() (err error) {
		all, own, err = c.DataBytes(ctx, origin)
		return err
	})
	return all, own, err
}
