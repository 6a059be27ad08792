package schedule

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/retention"
	"lunar/appliance/service/images"
	"lunar/appliance/service/snapshot"
	"lunar/datapath/protocol"
)

// A schedule's snapshots are named NAME-TIME-NUMBER-CHECK:
//
//	TIME    the start of the run in UTC
//	NUMBER  one more than the highest on the volume or reserved by an earlier run; it orders them whatever the clock did
//	CHECK   a hash of the rest and of the schedule's ID, which similar names lack; it also tells extra runs apart
//
// The volume alone thus says what a schedule has made. That stays true if a node dies before it
// records a run, or if the database is restored.
const stampLayout = "20060102T150405Z"

// seriesSnapshot is a snapshot of a schedule.
type seriesSnapshot struct {
	name    string
	number  int
	started time.Time
	extra   bool // see records.ScheduleRun.Extra
	paths   []string
	damaged []string // those of paths whose copy cannot be read

	undecided []string // those of damaged that are unreadable for now or unverified, and so do not expire

	// unconfirmed means unfinished, and not taken by this attempt. The coordinator may still withdraw such a snapshot,
	// so the newest confirmed copy of each image stays too.
	unconfirmed bool
}

// snapshotName returns a name that api.IsScheduledSnapshot accepts. Release 0.8 takes an extra snapshot for a user's.
func snapshotName(s *records.Schedule, started time.Time, number int, extra bool) string {
	name := fmt.Sprintf("%s-%s-%d", s.Name, started.UTC().Format(stampLayout), number)
	hashed := s.ID + name
	if extra {
		hashed += " extra"
	}
	sum := sha256.Sum256([]byte(hashed))
	return fmt.Sprintf("%s-%x", name, sum[:4])
}

// parseSnapshotName returns nil unless the name is one that s gives.
func parseSnapshotName(s *records.Schedule, name string) *seriesSnapshot {
	fields := strings.Split(strings.TrimPrefix(name, s.Name+"-"), "-")
	if len(fields) != 3 {
		return nil
	}
	started, _ := time.Parse(stampLayout, fields[0]) // the comparison below detects errors
	number, _ := strconv.Atoi(fields[1])
	for _, extra := range []bool{false, true} {
		if name == snapshotName(s, started, number, extra) {
			return &seriesSnapshot{name: name, number: number, started: started, extra: extra}
		}
	}
	return nil
}

// OwnsSnapshot reports whether s has taken the named snapshot.
func OwnsSnapshot(s *records.Schedule, name string) bool { return parseSnapshotName(s, name) != nil }

// snapshotSeries lists a schedule's snapshots, the oldest first. A run with more images than fit
// into one snapshot has several with the same time.
type snapshotSeries []*seriesSnapshot

// seriesOf picks the snapshots of s from those of its volume. taken names the snapshots of the calling attempt.
func seriesOf(s *records.Schedule, all []protocol.Snapshot, taken ...string) snapshotSeries {
	own := map[string]*seriesSnapshot{}
	for _, image := range all {
		one := own[image.Name]
		if one == nil {
			one = parseSnapshotName(s, image.Name)
		}
		if one == nil {
			continue
		}
		own[image.Name] = one
		one.paths = append(one.paths, image.Path)
		one.unconfirmed = one.unconfirmed || image.Unfinished && !slices.Contains(taken, image.Name)
		if image.Unexamined || image.Unverified {
			one.undecided = append(one.undecided, image.Path)
		}
		if image.Damaged != "" || image.Unexamined {
			one.damaged = append(one.damaged, image.Path)
		}
	}
	return slices.SortedFunc(maps.Values(own), func(a, b *seriesSnapshot) int {
		return cmp.Or(cmp.Compare(a.number, b.number), cmp.Compare(a.name, b.name))
	})
}

// reserveMissing returns the snapshots that the current run of s must still take to cover paths, and reserves their
// numbers in s. The caller stores s before it takes them.
//
// A node that has stalled may take a snapshot of an earlier run between the listings of two attempts. The number of that
// snapshot is not above the run's floor, so both attempts still choose the same names, and the late snapshot is older.
func (series snapshotSeries) reserveMissing(s *records.Schedule, paths []string) (take snapshotSeries) {
	started, number := s.Current.Started, s.Current.NumberFloor
	if len(series) > 0 {
		number = max(number, series[len(series)-1].number)
	}
	paths = slices.Clone(paths)
	for _, one := range slices.Backward(series) {
		if !one.started.Equal(started) {
			break
		}
		paths = slices.DeleteFunc(paths, func(p string) bool { return slices.Contains(one.paths, p) })
	}
	for _, part := range snapshot.Parts(paths) {
		number++
		name := snapshotName(s, started, number, s.Current.Extra)
		take = append(take, &seriesSnapshot{name: name, number: number, started: started, paths: part})
	}
	s.ReservedNumber = max(s.ReservedNumber, number)
	return take
}

// checkConfirmed fails with api.Busy while the current run of s has an unconfirmed snapshot.
func (series snapshotSeries) checkConfirmed(s *records.Schedule) error {
	for _, one := range series {
		if one.unconfirmed && one.started.Equal(s.Current.Started) {
			return api.Errorf(api.Busy, "snapshot %s of an earlier attempt is not finished yet", one.name)
		}
	}
	return nil
}

// newestConfirmed returns for each path the newest confirmed snapshot that has a good copy.
func (series snapshotSeries) newestConfirmed() map[string]*seriesSnapshot {
	newest := map[string]*seriesSnapshot{}
	for _, one := range series {
		if one.unconfirmed {
			continue
		}
		for _, p := range without(one.paths, one.damaged) {
			newest[p] = one
		}
	}
	return newest
}

// expiredCopy names one image of a snapshot, or with an empty path all of it.
type expiredCopy struct{ snapshot, path string }

// keptBy reports for each snapshot whether the policy keeps its run. The runs that include one of the ignored snapshots
// do not count, and are not kept.
func (series snapshotSeries) keptBy(policy retention.Policy, zone *time.Location, ignored []int) []bool {
	var runs []time.Time
	var extra []bool
	var members [][]int // the snapshots of each run
	for first, end := 0, 0; first < len(series); first = end {
		var run []int
		for ; end < len(series) && series[end].started.Equal(series[first].started); end++ {
			run = append(run, end)
		}
		if !slices.ContainsFunc(run, func(i int) bool { return slices.Contains(ignored, i) }) {
			runs = append(runs, series[first].started)
			extra = append(extra, series[first].extra)
			members = append(members, run)
		}
	}
	kept := make([]bool, len(series))
	for run, keep := range policy.KeepWithExtra(runs, extra, zone) {
		for _, i := range members[run] {
			kept[i] = keep
		}
	}
	return kept
}

// expired returns what the policy does not keep. A damaged copy expires with its run, but takes no good copy's place:
// the policy is applied once more to each such image, without those runs. The newest good copy of each image stays
// regardless, since it is all that is left of an image that was deleted; lastCopies counts those. So do all copies of
// the spared paths.
func (series snapshotSeries) expired(
	policy retention.Policy, zone *time.Location, spared ...string,
) (out []expiredCopy, lastCopies int) {
	newest := map[string]*seriesSnapshot{}
	newestConfirmed := series.newestConfirmed()
	damagedIn := map[string][]int{}
	for i, one := range series {
		for _, p := range without(one.paths, one.damaged) {
			newest[p] = one
		}
		for _, p := range one.damaged {
			damagedIn[p] = append(damagedIn[p], i)
		}
	}
	keep := series.keptBy(policy, zone, nil)
	keepInstead := map[string][]bool{}
	for p, ignored := range damagedIn {
		keepInstead[p] = series.keptBy(policy, zone, ignored)
	}
	isSpared := func(p string) bool {
		return slices.ContainsFunc(spared, func(at string) bool { return images.IsWithin(p, at) })
	}
	for i, one := range series {
		if keep[i] {
			continue
		}
		due := slices.DeleteFunc(slices.Clone(one.paths), func(p string) bool {
			isFallback := newestConfirmed[p] == one && newest[p] != one
			return isFallback || isSpared(p) || slices.Contains(one.undecided, p) ||
				len(keepInstead[p]) > 0 && keepInstead[p][i]
		})
		replaced := slices.DeleteFunc(slices.Clone(due), func(p string) bool { return newest[p] == one })
		lastCopies += len(due) - len(replaced)
		if len(replaced) == len(one.paths) {
			replaced = []string{""}
		}
		for _, p := range replaced {
			out = append(out, expiredCopy{one.name, p})
		}
	}
	return out, lastCopies
}
