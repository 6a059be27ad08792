package move

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/export"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
)

// Forwards serves GET /v1/forwards. A token that has only an earlier volume of an image is told too, so that it does
// not take the image for deleted.
func (svc *Service) Forwards(ctx context.Context, path string) ([]api.Forward, error) {
	all, err := svc.deps.Catalog.MoveStore().Forwards(ctx, path)
	var moves []records.Move
	if err == nil && len(all) > 0 { // afterwards, since a swap writes both
		moves, err = svc.store.List(ctx)
	}
	finishing := map[records.ImagePlace]bool{}
	for i := range moves {
		if moves[i].State == records.MoveFinishing {
			finishing[moves[i].To] = true
		}
	}
	out, token := []api.Forward{}, api.TokenOf(ctx)
	for _, f := range all {
		one := api.Forward{Image: svc.nameOf(f.ImagePlace), Finishing: finishing[f.ImagePlace]}
		for _, v := range f.Former {
			one.Names = append(one.Names, v.Name+"/"+f.Path)
		}
		if token.CoversObject(one.Image) || slices.ContainsFunc(one.Names, token.CoversObject) {
			out = append(out, one)
		}
	}
	return out, operation.APIError(err)
}

// CheckNotForwarded refuses a name that a Kubernetes volume has left.
func (svc *Service) CheckNotForwarded(ctx context.Context, volume, path string) error {
	v, err := svc.deps.Volumes.ByName(volume)
	if err == nil {
		_, err = export.FindForward(ctx, svc.deps.Catalog, svc.deps.Volumes, v, path)
	}
	return err
}

// DeleteForward serves DELETE /v1/forwards/{volume}/{path}.
func (svc *Service) DeleteForward(ctx context.Context, volume, path string, force bool) error {
	survey, end, err := svc.begin(ctx, api.MoveOptions{})
	if err != nil {
		return err
	}
	defer end()
	all := survey.forwards[path]
	i := slices.IndexFunc(all, func(f records.Forward) bool {
		return svc.deps.Volumes.NameOf(f.VolumeID) == volume || f.Concerns("", volume)
	})
	if i < 0 {
		return api.Errorf(api.NotFound, "%s/%s is not the name of a Kubernetes volume that has moved", volume, path)
	}
	f := &all[i]
	name := svc.nameOf(f.ImagePlace)
	if survey.busy[f.ImagePlace] != nil || survey.attachedTarget(f.ImagePlace) != nil {
		return api.Errorf(api.Busy, "image %s is attached or moving", name).WithHint("stop its pods, and wait")
	}
	if !force && !svc.isGone(ctx, f.ImagePlace) {
		return api.Errorf(api.Refused, "image %s or a snapshot of it may still exist", name).
			WithForceHint("with --force, Kubernetes no longer finds them by an earlier name")
	}
	if err := svc.deps.Catalog.MoveStore().DeleteForward(ctx, f); err != nil {
		return operation.APIError(err)
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "image.move", Volume: svc.deps.Volumes.NameOf(f.VolumeID),
		Text: "the earlier names of image " + name + " were forgotten"})
	return nil
}

// isGone reports whether a place is known to have neither an image nor snapshots.
func (svc *Service) isGone(ctx context.Context, place records.ImagePlace) (gone bool) {
	table := svc.deps.Volumes
	err := table.With(table.NameOf(place.VolumeID), func(v *volumes.Volume, att *volumes.Attachment) error {
		_, missing := att.IO.Stat(ctx, place.Path)
		if recovered, err := att.IO.Recovered(ctx); len(recovered) > 0 || err != nil { // it may be one of these
			return err
		}
		all, err := listSnapshots(ctx, v, att)
		gone = api.CodeOf(operation.APIError(missing)) == api.NotFound &&
			!slices.ContainsFunc(all, func(s protocol.Snapshot) bool { return s.Path == place.Path && goesAlong(&s) })
		return err
	})
	return gone && err == nil
}
