package replica

import (
	"cmp"
	"context"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/words"
	"lunar/appliance/service/backup"
)

// SeedReplica serves POST /v1/replicas/{name}/seed. A seed is never trusted: the first transfer compares all of it.
func (svc *Service) SeedReplica(ctx context.Context, name string, order api.SeedReplica) (api.SeededReplica, error) {
	r, err := svc.findUsable(ctx, name)
	if err == nil {
		err = checkSeedable(r)
	}
	if err != nil {
		return api.SeededReplica{}, err
	}
	ctx, job := svc.deps.Jobs.Start(ctx, "replica.seed", jobObject(r), 0)
	defer svc.deps.Jobs.End(job)
	farVolume, farFolder, _ := strings.Cut(r.Far.Place, "/")
	relative := func(path string) string { return strings.TrimPrefix(strings.TrimPrefix(path, farFolder), "/") }
	volume, part := svc.volumeName(r), svc.points(r)
	paths, warnings, err := svc.deps.Backups.ReadVolume(ctx, backup.VolumeRead{
		From: order.From, EnvFile: order.EnvFile, Volume: cmp.Or(order.Volume, farVolume), Point: order.Point, Job: job,
		Wanted: func(path string) bool { return isWithin(path, farFolder) && part.Covers(relative(path)) },
		Prepare: func(ctx context.Context, _ string) (string, error) {
			err := svc.deps.Images.DeleteImage(ctx, volume, part.SeedStaging(), true) // of a seed that broke off
			if api.CodeOf(err) == api.NotFound {
				err = nil
			}
			return join(volume, part.SeedStaging()), err
		},
		Restored: func(ctx context.Context, path string) error { return part.Seed(ctx, relative(path)) },
	})
	if err == nil && len(paths) == 0 {
		err = api.Errorf(api.NotFound, "%s", strings.Join(
			append([]string{"the backup has no usable image of replica " + name}, warnings...), "; ")).
			WithHint("`lunarctl backup points --from DESTINATION` lists the restore points")
	}
	if err != nil {
		return api.SeededReplica{}, explain(name, err)
	}
	svc.recordEvent(ctx, r, "seed", " was seeded with %s from a backup", words.Count(len(paths), "image"))
	return api.SeededReplica{Images: paths, Warnings: warnings}, nil
}

func checkSeedable(r *records.Replica) error {
	if r.Role != string(api.ReplicaStandby) {
		return api.Errorf(api.Invalid, "this site is not the standby of replica %s", r.Name).
			WithHint("seed it at site %s", r.Site)
	}
	for i := range r.Points {
		if !r.Points[i].Broken {
			return api.Errorf(api.Exists, "replica %s already has its first copy", r.Name)
		}
	}
	return nil
}
