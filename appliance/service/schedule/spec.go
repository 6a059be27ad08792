package schedule

import (
	"cmp"
	"context"
	"path"
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/retention"
)

// Limits of a schedule's record, which is written at every run.
const (
	maxSources   = 256
	maxSpecBytes = 16 << 10 // of all its paths
)

// validName leaves room for the rest of a snapshot's name.
var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,29}$`)

func invalid(format string, args ...any) *api.Error { return api.Errorf(api.Invalid, format, args...) }

func makesCopies(task string) bool {
	return task == api.TaskSnapshot || task == api.TaskBackup || task == api.TaskDatabase
}

func hasDestination(task string) bool {
	return task == api.TaskBackup || task == api.TaskVerify || task == api.TaskDatabase
}

// knownTasks are those that this release runs. It leaves a schedule with another one to other nodes.
var knownTasks = []string{
	api.TaskSnapshot, api.TaskBackup, api.TaskVerify, api.TaskCheck, api.TaskRepair, api.TaskTrim, api.TaskDatabase,
	api.TaskVerifyMirror,
}

// setSources stores the volume and paths that sources name. Each path must have an image.
func (svc *Service) setSources(ctx context.Context, s *records.Schedule, sources []string) error {
	if s.Task == api.TaskDatabase {
		if len(sources) > 0 {
			return invalid("a database schedule takes no volume")
		}
		return nil
	}
	if len(sources) == 0 || len(sources) > maxSources {
		return invalid("a schedule needs a volume, or 1 to %d folders and images", maxSources)
	}
	name, _, _ := strings.Cut(sources[0], "/")
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return err
	}
	s.VolumeID, s.Paths = v.ID, nil
	s.FormerPaths = nil
	for _, source := range sources {
		on, p, _ := strings.Cut(strings.TrimRight(source, "/"), "/")
		if on != name {
			return invalid("%s and %s are on different volumes", sources[0], source).
				WithHint("create a schedule for each volume")
		}
		s.Paths = append(s.Paths, p)
	}
	switch record := v.Record(); {
	case makesCopies(s.Task) && !record.Abilities().Snapshots:
		return invalid("volume %s uses %s, which does not support snapshots", name, record.FileSystem).
			WithHint("use a volume with XFS")
	case s.Task == api.TaskVerifyMirror && !record.Abilities().VerifiesCopies:
		return invalid("volume %s is not mirrored", name)
	case slices.Contains(s.Paths, ""):
		s.Paths = nil
		return nil
	case !makesCopies(s.Task):
		return invalid("a %s applies to a whole volume", s.Task).WithHint("name only %s", name)
	}
	all, err := svc.deps.Images.Images(ctx, name)
	if _, unmatched := selectImages(all, s.Paths); err == nil && len(unmatched) > 0 {
		return noImageAt(name, unmatched).WithHint("`lunarctl image list %s` shows the images", name)
	}
	return err
}

// checkSpec refuses a schedule that could never run.
func (svc *Service) checkSpec(s *records.Schedule) error {
	if _, err := calendarOf(s); err != nil {
		return invalid("%v", err)
	}
	if _, err := retention.Parse(s.Keep); err != nil {
		return invalid("%v", err)
	}
	if err := cmp.Or(checkDatabaseSpec(s), checkBandwidth(s)); err != nil {
		return err
	}
	switch {
	case !validName.MatchString(s.Name):
		return invalid("%.40q is not a valid schedule name", s.Name).
			WithHint("use 1 to 30 letters, digits, '-', '_' and '.'")
	case !slices.Contains(knownTasks, s.Task):
		return invalid("%.40q is not a task", s.Task).WithHint("choose one of: %s", strings.Join(knownTasks, ", "))
	case makesCopies(s.Task) && s.Keep == "":
		return invalid("a schedule of %ss needs a retention policy", s.Task).
			WithHint("use --keep '24 hourly, 7 daily, 4 weekly', or --keep all")
	case !makesCopies(s.Task) && (s.Keep != "" || s.NoHooks):
		return invalid("a %s supports neither retention nor hooks", s.Task)
	case len(strings.Join(s.Paths, ""))+len(s.To)+len(s.EnvFile) > maxSpecBytes:
		return invalid("a schedule's paths can have at most %d bytes in total", maxSpecBytes).
			WithHint("name folders instead of images")
	case s.ReadPercent != 0 && s.Task != api.TaskVerify, s.ReadPercent < 0, s.ReadPercent > 100:
		return invalid("only a verify schedule takes a percentage of backup data to read, of up to 100%%")
	case !hasDestination(s.Task) && s.To+s.EnvFile != "":
		return invalid("only backup, verify and database schedules have a destination")
	case !hasDestination(s.Task):
		return nil
	case s.To == "":
		return invalid("a %s needs a destination", s.Task).WithHint("use --to")
	case s.EnvFile != "" && !path.IsAbs(s.EnvFile):
		return invalid("%q is not an absolute path", s.EnvFile)
	}
	return svc.deps.CheckDestination(s.To)
}

func checkBandwidth(s *records.Schedule) error {
	if s.Bandwidth != 0 && !slices.Contains([]string{api.TaskBackup, api.TaskVerify, api.TaskTrim}, s.Task) {
		return invalid("only backup, verify and trim schedules have a bandwidth limit")
	}
	return api.CheckBandwidth(s.Bandwidth)
}

// checkNode refuses a node that can have no volumes. The empty name means any node.
func (svc *Service) checkNode(name string) error {
	named := func(m records.Member) bool { return m.Name == name }
	if name == "" || name == svc.deps.Node && !svc.deps.Witness || slices.ContainsFunc(svc.deps.Peers.All(), named) {
		return nil
	}
	return api.Errorf(api.NotFound, "there is no node %q in the cluster", name).WithHint("`lunarctl node list` shows the nodes")
}

// storedKeep spells out the age in a retention. In a record, words such as "2 weeks" are an old form of a count.
func storedKeep(given string) string {
	if policy, _ := retention.Parse(given); policy.WithinHours > 0 { // checkSpec reports the error
		return policy.String()
	}
	return given
}

// checkFormats refuses compression and encryption for another task than a backup.
func checkFormats(s *records.Schedule) error {
	if (s.Compress || s.Encrypt) && s.Task != api.TaskBackup && s.Task != api.TaskDatabase {
		return invalid("only a backup can be compressed or encrypted")
	}
	return nil
}

// setWhen gives s times that are read as in cron.
func setWhen(s *records.Schedule, when string) error {
	if _, err := parseCalendar(when, s.Zone); err != nil {
		return invalid("%v", err)
	}
	s.When = when
	s.CronRules = needsCronRules(when)
	return nil
}
