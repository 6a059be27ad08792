package points

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/service/replica/roles"
)

// checkNoneRecovered refuses a point while a repair has moved an image of the group to lost+found: at the other site it
// would seem deleted.
func (g *groupVolume) checkNoneRecovered(ctx context.Context, s *storedPoint) error {
	all, err := g.io.Recovered(ctx)
	if err != nil || len(all) == 0 {
		return err
	}
	last, err := g.lastPoint(ctx)
	if err != nil {
		return err
	}
	_, live := s.keys()
	for _, r := range all {
		relative, covered := g.relative(r.Origin)
		if _, replaced := live[relative]; covered && !replaced || slices.Contains(last.Live, r.ID) {
			name := g.imageName(r.Path)
			return api.Errorf(api.Failed, "a repair has moved one of its images to %s", name).
				WithHint("put it back, or delete it: lunarctl image recover %s", terminal.ShellWord(name))
		}
	}
	return nil
}

// putBackOwnFiles returns the replica's manifests and notes from lost+found. These files never become images, so an
// outdated origin cannot take an image from its user. The work files stay: a transfer makes them anew.
// A failure must not prevent a failover or an expiry, so it only returns the points whose files are left there.
func (g *groupVolume) putBackOwnFiles(ctx context.Context) map[string]roles.Condition {
	all, _ := g.io.Recovered(ctx)
	left := map[string]roles.Condition{}
	folders := []string{g.own(), g.own(pointsFolder), g.own(plansFolder), g.own(promotedFolder)}
	for _, r := range all {
		folder, stored := path.Dir(r.Origin), path.Base(r.Origin)
		if !slices.Contains(folders, folder) {
			continue
		}
		switch err := ignoreAbsent(g.io.Rename(ctx, r.Path, r.Origin)); {
		case err == nil || errors.Is(err, fs.ErrExist) || checkStored(stored) != nil:
		case folder == g.own(pointsFolder):
			left[stored] = roles.Inconclusive
		case folder == g.own(plansFolder):
			left[stored] = max(left[stored], roles.Partial)
		}
	}
	return left
}
