package replica

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/service/backup/retention"
	"lunar/appliance/service/replica/roles"
)

// Limits of a replica's settings.
const (
	minEvery     = time.Minute
	defaultEvery = 15 * time.Minute
	maxEvery     = 7 * 24 * time.Hour
	minRate      = 16 << 10 // bytes a second
	maxPlace     = 2048     // bytes
)

var (
	validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,29}$`)
	validID   = regexp.MustCompile(`^[0-9a-f]{16}$`)
)

func checkName(name string) error {
	if !validName.MatchString(name) {
		return api.Errorf(api.Invalid, "%.40q is not a valid replica name", name).
			WithHint("use 1 to 30 letters, digits, '-', '_' and '.', beginning with a letter or digit")
	}
	return nil
}

func checkEvery(every time.Duration) error {
	if every < minEvery || every > maxEvery {
		return api.Errorf(api.Invalid, "%v is not a valid interval for a replica", every).
			WithHint("choose an interval from a minute to a week")
	}
	return nil
}

// cleanSettings refuses invalid settings, and gives the retention its stored form.
func cleanSettings(s *records.ReplicaSettings) error {
	if s.Rate != 0 && s.Rate < minRate {
		return api.Errorf(api.Invalid, "a rate must be at least %s per second", api.FormatSize(minRate)).
			WithHint("0 means no limit")
	}
	if strings.TrimSpace(s.Keep) == "" {
		return api.Errorf(api.Invalid, "a replica needs a retention policy").
			WithHint("such as --keep '12 last, 7 daily'")
	}
	policy, err := retention.Parse(s.Keep)
	if err != nil {
		return api.Errorf(api.Invalid, "%v", err)
	}
	s.Keep = policy.String()
	return cmp.Or(checkEvery(s.Every), roles.CheckKeep(s.Keep))
}

// checkNotice refuses what no site would say of itself.
func checkNotice(n records.ReplicaNotice) error {
	if n.Place == "" || len(n.Place) > maxPlace || terminal.Escape(n.Place) != n.Place {
		return api.Errorf(api.Invalid, "%.200q is not a valid location for a replica", n.Place).
			WithHint("write it as VOLUME or VOLUME/FOLDER")
	}
	return checkEvery(n.Every)
}

// parseSources returns the paths in r's folder that sources name. Each must have an image.
func (svc *Service) parseSources(ctx context.Context, r *records.Replica, sources []string) (paths []string, _ error) {
	volume := svc.volumeName(r)
	all, err := svc.deps.Images.Images(ctx, volume)
	if err != nil {
		return nil, err
	}
	for _, source := range sources {
		on, p, _ := strings.Cut(strings.TrimRight(source, "/"), "/")
		if on != volume || !isWithin(p, r.Folder) {
			return nil, api.Errorf(api.Invalid, "%.200q is not in %s", source, join(volume, r.Folder)).
				WithHint("create another replica for it")
		}
		if p != r.Folder && !slices.ContainsFunc(all, func(im api.Image) bool { return isWithin(im.Path, p) }) {
			return nil, api.Errorf(api.NotFound, "there is no image at %.200q", source).
				WithHint("`lunarctl image list %s` shows the images", volume)
		}
		paths = append(paths, strings.TrimPrefix(strings.TrimPrefix(p, r.Folder), "/"))
	}
	return paths, nil
}
