package schedule

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/retention"
	"lunar/datapath/protocol"
)

func (one *seriesSnapshot) entries() (all []protocol.Snapshot) {
	for _, p := range one.paths {
		all = append(all, protocol.Snapshot{Name: one.name, Path: p})
	}
	return all
}

// A run of many images is completed after a break, and counts as one copy.
func TestRunOfSeveralSnapshots(t *testing.T) {
	s := &records.Schedule{ID: "1", Name: "a-b"}
	var paths, names []string
	for i := range protocol.MaxSnapshotImages + 2 {
		paths = append(paths, fmt.Sprint(i))
	}
	var volume []protocol.Snapshot
	for run := range 3 {
		s.Current.Started = time.Unix(int64(run), 0)
		for left := 2; left > 0; left-- {
			missing := seriesOf(s, volume).reserveMissing(s, paths[min(run, 1):])
			if len(missing) != left {
				t.Fatalf("%d snapshots are missing, want %d", len(missing), left)
			}
			volume, names = append(volume, missing[0].entries()...), append(names, missing[0].name)
		}
	}
	var want []expiredCopy
	for _, p := range paths[1:protocol.MaxSnapshotImages] { // image 0 is only in the first run
		want = append(want, expiredCopy{names[0], p})
	}
	got, lastCopies := seriesOf(s, volume).expired(retention.Policy{Last: 2}, time.UTC)
	if !slices.Equal(got, append(want, expiredCopy{names[1], ""})) || lastCopies != 1 {
		t.Errorf("expired: %v; last copies: %d", got, lastCopies)
	}
}

// A stalled node takes the snapshots of an earlier run late, and its clock is ahead.
func TestLateSnapshotsChangeNoRun(t *testing.T) {
	hourly, now := must(parseCalendar("hourly", "UTC")), utc("2026-01-05T14:00")
	for _, images := range []int{1, protocol.MaxSnapshotImages + 1} {
		var paths []string
		for i := range images {
			paths = append(paths, fmt.Sprint(i))
		}
		s := &records.Schedule{ID: "1", Name: "s", Cursor: now}
		var volume []protocol.Snapshot
		choose := func() (entries []protocol.Snapshot) {
			for _, one := range seriesOf(s, volume).reserveMissing(s, paths) {
				entries = append(entries, one.entries()...)
			}
			return entries
		}
		beginRun(s, hourly, now.Add(time.Hour))
		late := choose()
		beginRun(s, hourly, now)
		first := choose()
		volume = late
		if second := choose(); !slices.Equal(first, second) {
			t.Fatalf("%d images: one attempt takes %s, and the next takes %s", images, first[0].Name, second[0].Name)
		}
		volume = slices.Concat(late, first)
		if third := choose(); len(third) > 0 {
			t.Errorf("%d images: the run also takes %s", images, third[0].Name)
		}
		var want []expiredCopy
		for _, one := range seriesOf(s, late) {
			want = append(want, expiredCopy{one.name, ""})
		}
		if got, _ := seriesOf(s, volume).expired(retention.Policy{Last: 1}, time.UTC); !slices.Equal(got, want) {
			t.Errorf("%d images: %v expire, want %v", images, got, want)
		}
	}
}

func TestUnconfirmedSnapshotReplacesNoCopy(t *testing.T) {
	s := &records.Schedule{ID: "1", Name: "hourly"}
	older, newer := snapshotName(s, time.Unix(1, 0), 1, false), snapshotName(s, time.Unix(2, 0), 2, false)
	for _, c := range []struct {
		run        int64
		unfinished bool
		taken      string
		postponed  bool
		expired    []expiredCopy
	}{
		{run: 2, unfinished: true, postponed: true},
		{run: 3, unfinished: true},
		{run: 2, unfinished: true, taken: newer, expired: []expiredCopy{{older, ""}}},
		{run: 2, expired: []expiredCopy{{older, ""}}},
	} {
		s.Current.Started = time.Unix(c.run, 0)
		all := []protocol.Snapshot{{Name: older, Path: "a"}, {Name: newer, Path: "a", Unfinished: c.unfinished}}
		series := seriesOf(s, all, c.taken)
		expired, _ := series.expired(retention.Policy{Last: 1}, time.UTC)
		if err := series.checkConfirmed(s); (api.CodeOf(err) == api.Busy) != c.postponed || !slices.Equal(expired, c.expired) {
			t.Errorf("%+v: %v expire; %v", c, expired, err)
		}
	}
}

func TestUnconfirmedSnapshotKeepsTheLastCopy(t *testing.T) {
	s := &records.Schedule{ID: "1", Name: "hourly"}
	older, newer := snapshotName(s, time.Unix(1, 0), 1, false), snapshotName(s, time.Unix(2, 0), 2, false)
	all := []protocol.Snapshot{
		{Name: older, Path: "deleted", Unfinished: true}, {Name: older, Path: "b", Unfinished: true}, {Name: newer, Path: "b"},
	}
	expired, lastCopies := seriesOf(s, all, newer).expired(retention.Policy{Last: 1}, time.UTC)
	if !slices.Equal(expired, []expiredCopy{{older, "b"}}) || lastCopies != 1 {
		t.Errorf("expired: %v; last copies: %d", expired, lastCopies)
	}
}

func TestDamagedCopiesDoNotCount(t *testing.T) {
	// Each word is a run, the oldest first. Its letters are its images, and capitals are damaged.
	for _, c := range []struct{ runs, left string }{
		{"ab ab ab ab", "- - ab ab"},
		{"ab ab ab AB ab", "- - ab AB ab"},
		{"ab ab ab Ab Ab", "- a a Ab Ab"},
		{"ab ab AB AB ab", "- ab - AB ab"},
		{"ab ab AB ab ab", "- - - ab ab"},
		{"ab ab Ab b b", "- a - b b"}, // image a was deleted
		{"Ab b b", "- b b"},
	} {
		s := &records.Schedule{ID: "1", Name: "s"}
		runs := strings.Fields(c.runs)
		runOf := map[string]int{}
		var volume []protocol.Snapshot
		for run, letters := range runs {
			name := snapshotName(s, time.Unix(int64(run), 0), run+1, false)
			runOf[name] = run
			for letter := range strings.SplitSeq(letters, "") {
				image := protocol.Snapshot{Name: name, Path: strings.ToLower(letter)}
				if image.Path != letter {
					image.Damaged = "the volume was repaired"
				}
				volume = append(volume, image)
			}
		}
		expired, _ := seriesOf(s, volume).expired(retention.Policy{Last: 2}, time.UTC)
		for _, one := range expired {
			run := runOf[one.snapshot]
			runs[run] = strings.NewReplacer(one.path, "", strings.ToUpper(one.path), "").Replace(runs[run])
			if one.path == "" || runs[run] == "" {
				runs[run] = "-"
			}
		}
		if left := strings.Join(runs, " "); left != c.left {
			t.Errorf("of %q, %q is left; want %q", c.runs, left, c.left)
		}
	}
}

func FuzzSnapshotName(f *testing.F) {
	s := &records.Schedule{ID: "1", Name: strings.Repeat("n", 30)}
	own := snapshotName(s, utc("2026-01-05T14:00"), 9999999, false)
	for _, name := range []string{own, own + "x", strings.Replace(own, "2026", "2025", 1), "--"} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		if one := parseSnapshotName(s, name); (one != nil) != (name == own) || one != nil && protocol.CheckSnapshotName(name) != nil {
			t.Fatalf("%q: %+v", name, one)
		}
	})
}
