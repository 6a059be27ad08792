package health

import (
	"context"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

func answer[T any](value *T) func(context.Context) (T, error) {
	return func(context.Context) (T, error) { return *value, nil }
}

func TestAlertsAboutBackupsOutlastAnOfflineVolume(t *testing.T) {
	old := problemkind.BackupOld.Newf(problemkind.Subject{Name: "V", ID: "nightly"}, "too old")
	volumes, listings := []api.Volume{{Name: "V"}}, 0
	source := (&Checker{
		Cluster: answer(new(api.Cluster)), Nodes: answer(new([]api.Node)), Volumes: answer(&volumes),
		Targets: answer(new([]api.Target)), Sessions: answer(new(api.Sessions)),
		Images: func(context.Context, string) ([]api.Image, error) {
			listings++
			return make([]api.Image, volumes[0].Size), nil
		},
		Sources: Sources{Backups: func(_ context.Context, images []api.Image) ([]api.Problem, error) {
			return slices.Repeat([]api.Problem{old}, len(images)), nil
		}},
	}).ProblemSource()
	for _, size := range []int64{1, 1, 0, 1} {
		volumes[0].Size = size
		problems, unknown := source.Problems(t.Context())
		undecided := slices.ContainsFunc(unknown, func(start string) bool { return strings.HasPrefix(old.Key, start) })
		if online := size > 0; slices.Contains(problems, old) != online || undecided == online {
			t.Errorf("size %d: %+v, %q", size, problems, unknown)
		}
	}
	if listings != 3 {
		t.Errorf("%d listings", listings)
	}
}
