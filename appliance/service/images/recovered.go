package images

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/export"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/problemkind"
	"lunar/datapath/protocol"
)

// RecoveredImages serves GET /v1/recovered-images. The listing of all volumes skips those that are offline.
func (svc *Service) RecoveredImages(ctx context.Context, volume string) ([]api.RecoveredImage, error) {
	return volumes.Collect(ctx, svc.deps.Volumes, volume, svc.recoveredOn)
}

func (svc *Service) recoveredOn(ctx context.Context, volume string) ([]api.RecoveredImage, error) {
	out := []api.RecoveredImage{}
	err := svc.deps.Volumes.With(volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		all, err := svc.listRecovered(ctx, v, att)
		claims := map[string]int{}
		for _, r := range all {
			claims[r.Origin]++
		}
		for _, r := range all {
			one := api.RecoveredImage{Volume: v.Name(), Path: r.Path, Size: r.Size, Allocated: r.Used, Origin: r.Origin,
				Mapped: svc.deps.Exports.Mappings(v.ID, r.Origin), Obstacle: obstacleOf(ctx, att, r, claims[r.Origin])}
			if !r.Unreadable() {
				one.Modified = time.Unix(r.ModTime, 0).UTC()
			}
			out = append(out, one)
		}
		return err
	})
	return out, err
}

// listRecovered adds what the LUNs tell about the recovered images.
func (svc *Service) listRecovered(
	ctx context.Context, v *volumes.Volume, att *volumes.Attachment,
) ([]export.RecoveredImage, error) {
	all, err := att.IO.Recovered(ctx)
	if len(all) == 0 {
		return nil, err
	}
	return svc.deps.Exports.FindOrigins(v.ID, all), err
}

// obstacleOf says why an image cannot simply go back to its origin, which that many recovered images have.
func obstacleOf(ctx context.Context, att *volumes.Attachment, r export.RecoveredImage, claims int) string {
	switch {
	case r.Unreadable():
		return "it cannot be read"
	case strings.HasSuffix(r.Path, protocol.IncompleteSuffix):
		return "it was probably deleted, and may lack data; clone one of its snapshots instead"
	case r.Origin == "":
		return "its former path is unknown"
	case IsReserved(r.Origin):
		return "it was a work file of an import, a move or a replica"
	case claims > 1:
		return "another recovered image has had the same path"
	case isTaken(ctx, att, r.Origin):
		return "another file has its former path"
	case r.Disputed && r.LUNPath != "":
		return "the LUN with its identity has another path, " + r.LUNPath
	case r.Disputed:
		return "it lacks the identity of the LUN at its former path"
	}
	return ""
}

func isTaken(ctx context.Context, att *volumes.Attachment, path string) bool {
	_, err := att.IO.File(ctx, path)
	return err == nil
}

// RecoverImages serves POST /v1/volumes/{volume}/recover. An image that fails does not keep the others in lost+found.
func (svc *Service) RecoverImages(ctx context.Context, volume string, order api.RecoverImages) (api.Recovery, error) {
	out := api.Recovery{PutBack: []api.RecoveredImage{}, Left: []api.RecoveredImage{}}
	all, err := svc.recoveredOn(ctx, volume)
	if err != nil {
		return out, err
	}
	if order.Path != "" {
		all = slices.DeleteFunc(all, func(r api.RecoveredImage) bool { return !IsWithin(r.Path, order.Path) })
		if len(all) == 0 {
			return out, errNotRecovered(volume, order.Path)
		}
	}
	defer svc.retryLUNs(ctx)
	for _, r := range all {
		if r.Obstacle == "" {
			err := svc.putBack(ctx, volume, r.Path, r.Origin, r.Origin)
			if api.CodeOf(err) == api.Unavailable || ctx.Err() != nil {
				return out, cmp.Or(err, ctx.Err())
			}
			if err == nil {
				out.PutBack = append(out.PutBack, r)
				continue
			}
			r.Obstacle = err.Error()
		}
		out.Left = append(out.Left, r)
	}
	return out, nil
}

func errNotRecovered(volume, path string) error {
	return api.Errorf(api.NotFound, "there is no recovered image at %s/%s", volume, path).
		WithHint("lunarctl image recovered %s", volume)
}

// recoverAs puts one image back at a path of the user's choice.
func (svc *Service) recoverAs(ctx context.Context, volume, path, to string) (api.Image, error) {
	all, err := svc.recoveredOn(ctx, volume)
	if err != nil {
		return api.Image{}, err
	}
	i := slices.IndexFunc(all, func(r api.RecoveredImage) bool { return r.Path == path })
	if i < 0 {
		return api.Image{}, errNotRecovered(volume, path)
	}
	origin := all[i].Origin
	if all[i].Obstacle != "" { // the LUNs and settings of that path may be another image's
		origin = to
	}
	if err := svc.putBack(ctx, volume, path, origin, to); err != nil {
		return api.Image{}, err
	}
	svc.retryLUNs(ctx)
	return svc.Image(ctx, volume, to)
}

// putBack moves an image out of lost+found. If to is not its origin, that is also a rename from the origin.
func (svc *Service) putBack(ctx context.Context, volume, path, origin, to string) error {
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	err = svc.deps.Volumes.With(volume, func(v *volumes.Volume, att *volumes.Attachment) error {
		if to == origin {
			return att.IO.Rename(ctx, path, to)
		}
		return svc.renameUnmapped(ctx, v, att, path, Rename{Volume: v, From: origin, To: to})
	})
	if err == nil {
		svc.deps.Events.Record(ctx, records.Event{Kind: "image.recover", Volume: volume,
			Text: fmt.Sprintf("the recovered image %[1]s/%[2]s is now %[1]s/%[3]s", volume, path, to)})
	}
	return err
}

// retryLUNs brings this node's LUNs back at once. The other nodes retry theirs every few seconds.
func (svc *Service) retryLUNs(ctx context.Context) {
	if end, err := svc.deps.Changes.Acquire(ctx); err == nil {
		defer end()
		svc.deps.Exports.RetryLUNs(ctx)
	}
}

// checkNotRecovered refuses the former path of a recovered image while no other file has it. A program that is told
// that such an image is missing would take it for deleted, or make an empty image in its place.
func (svc *Service) checkNotRecovered(
	ctx context.Context, v *volumes.Volume, att *volumes.Attachment, path string,
) error {
	all, err := svc.listRecovered(ctx, v, att)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(r export.RecoveredImage) bool { return r.Origin == path || r.LUNPath == path })
	if i < 0 || path == "" || isTaken(ctx, att, path) {
		return nil
	}
	name := v.Name() + "/" + all[i].Path
	return api.Errorf(api.Busy, "a repair has moved image %s/%s to %s", v.Name(), path, name).
		WithHint("put it back: lunarctl image recover %s", terminal.ShellWord(name))
}

// stat is att.IO.Stat that does not call a recovered image missing.
func (svc *Service) stat(
	ctx context.Context, v *volumes.Volume, att *volumes.Attachment, path string,
) (protocol.Stat, error) {
	s, err := att.IO.Stat(ctx, path)
	if errors.Is(err, fs.ErrNotExist) {
		return s, cmp.Or(svc.checkNotRecovered(ctx, v, att, path), err)
	}
	return s, err
}

// Problems is a health.ClusterSource for recovered images.
func (svc *Service) Problems(ctx context.Context) (problems []api.Problem, unknown []string) {
	all := svc.deps.Volumes.All()
	list := func(ctx context.Context, att *volumes.Attachment) ([]protocol.RecoveredImage, error) {
		return att.IO.Recovered(ctx)
	}
	found, failures := svc.recovered.Ask(ctx, all, list)
	for i, v := range all {
		subject := problemkind.Subject{Name: v.Name()}
		if failures[i] != nil {
			unknown = append(unknown, problemkind.ImagesRecovered.Key(subject))
		} else if len(found[i]) > 0 {
			problems = append(problems, problemkind.ImagesRecovered.Newf(subject,
				"a repair of volume %s has moved %s to lost+found", v.Name(), words.Count(len(found[i]), "image")))
		}
	}
	return problems, unknown
}
