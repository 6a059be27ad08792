package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
	"lunar/appliance/service/setup"
	"lunar/appliance/service/transfer"
)

const sharedNAA = "60000000000000000000000000000001"

// diskFolders is a destination whose images all have sharedNAA. Its points are an hour apart.
type diskFolders struct {
	t     *testing.T
	dir   string
	store destination.Store
	clock time.Time
	keep  int

	unidentified bool // the next points are written as by a release whose catalogs have no identities
}

func (f *diskFolders) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func idOfVolume(name string) string { return fmt.Sprintf("%016x", name[0]) }

// imageOf reads a path of one letter and the digit of its file's ID.
func imageOf(text string) setup.Image {
	return setup.Image{Path: text[:1], ID: uint64(text[1] - '0'), NAA: sharedNAA, Serial: "1"}
}

// newDiskFolders writes points with --keep 1. "V:a1,b2" has two images, "W:a1<V" an image that has come from V, and
// "V:>W" none, since the disk has gone to W. With "V:>W?" that move is unproven.
func newDiskFolders(t *testing.T, points string) *diskFolders {
	f := &diskFolders{t: t, dir: t.TempDir(), clock: time.Unix(1e9, 0), keep: 1}
	for point := range strings.FieldsSeq(points) {
		volume, images, _ := strings.Cut(point, ":")
		d := &setup.Description{Version: 1, Searched: true}
		for text := range strings.SplitSeq(images, ",") {
			if to, left := strings.CutPrefix(text, ">"); left {
				to, unproven := strings.CutSuffix(to, "?")
				d.Departed = []setup.DepartedDisk{{NAA: sharedNAA, Serial: "1", Now: to + "/a", Unproven: unproven}}
			} else if text != "" {
				im := imageOf(text)
				if _, from, moved := strings.Cut(text, "<"); moved {
					im.EarlierVolumes = []string{idOfVolume(from)}
				}
				d.Images = append(d.Images, im)
			}
		}
		f.write(volume, d)
	}
	f.store = f.open()
	t.Cleanup(func() { f.store.Close() })
	return f
}

func (f *diskFolders) open() destination.Store {
	s, err := destination.Open(f.t.Context(), destination.Options{Location: f.dir, Timeout: time.Minute})
	f.check(err)
	return s
}

func (f *diskFolders) write(volume string, d *setup.Description) {
	ctx, s := f.t.Context(), f.open()
	defer s.Close()
	w, err := archive.OpenWriter(ctx, s, idOfVolume(volume), volume, false)
	f.check(err)
	f.clock = f.clock.Add(time.Hour)
	p := &archive.Point{Taken: f.clock}
	f.check(w.Begin(ctx, p))
	f.check(w.AddSetup(ctx, p, d.Encode))
	for i, im := range d.Images {
		image := archive.Image{Path: im.Path, Size: 4096, LiveID: im.ID, SnapshotID: uint64(i)}
		f.check(w.Add(ctx, p, archive.Source{Image: image}))
	}
	w.NoteAbsent(d.Absent(), d.Unlocated)
	if !f.unidentified {
		p.Identify(identitiesIn(d))
	}
	f.check(w.Commit(ctx, p, p.Taken))
	_, err = w.Prune(ctx, "", retention.Policy{Last: f.keep}, time.UTC)
	f.check(err)
}

// liveOf makes the images of a cluster from words such as "V/a1". A trailing "*" maps the image.
func liveOf(images string) *liveDisks {
	var all []setup.LiveDisk
	for text := range strings.FieldsSeq(images) {
		all = append(all, setup.LiveDisk{Image: imageOf(text[2:]), Volume: text[:1], VolumeID: idOfVolume(text),
			Mapped: strings.HasSuffix(text, "*")})
	}
	return indexLiveDisks(all, nil)
}

// search returns the copy that the restore of an image takes.
func (f *diskFolders) search(name, live string) (s *imageSearch, found *archive.Copy, err error) {
	s = &imageSearch{volume: name[:1], path: name[2:]}
	s.store, s.live = f.store, liveOf(live)
	ctx := f.t.Context()
	keep := func(c *archive.Copy) error { found = c; return nil }
	err = archive.WithCopy(ctx, f.store, s.volume, s.chooser(ctx), keep)
	return s, found, err
}

func TestSearchAmongCopiesWithOneIdentity(t *testing.T) {
	for name, c := range map[string]struct{ points, live, ask, want, says string }{
		"a twin has the later point":  {"V:a1,b2 V:a1", "V/a1 V/b2*", "V/b", "V/b", ""},
		"and the image is reverted":   {"V:a1,b2 V:a1", "V/a1 V/b3*", "V/b", "V/b", ""},
		"and the cluster is lost":     {"V:a1,b2 V:a1", "", "V/b", "V/b", ""},
		"a twin is renamed":           {"V:a1,b2", "V/a1 V/c2*", "V/c", "V/b", ""},
		"renamed and reverted":        {"V:a1,b2", "V/c3*", "V/c", "", "show no move"},
		"a deleted twin":              {"V:a1,b2", "V/b2*", "V/a", "V/a", ""},
		"a trial with expired points": {"V:a1 T:a1 V:a1 T:a1", "", "V/a", "V/a", "existed at once"},
		"a live trial":                {"V:a1 T:a1 V:a1 T:a1", "T/a1", "V/a", "V/a", "existed at once"},
		"a later trial":               {"V:a1 T:a1", "", "V/a", "", "show no move"},
		"a trial beside the image":    {"V:a1 T:a1", "V/a1*", "V/a", "V/a", "has a later copy"},
		"a trial outlives the image":  {"V:a1 V:>T? T:a1", "T/a1", "V/a", "", "show no move"},
		"the image tells of a move":   {"V:a1 W:b1<V", "", "V/a", "W/b", "the same disk"},
		"the volume tells of a move":  {"V:a1 V:>W W:b1", "", "V/a", "W/b", "the same disk"},
	} {
		t.Run(name, func(t *testing.T) {
			s, found, err := newDiskFolders(t, c.points).search(c.ask, c.live)
			if c.want == "" {
				apitest.WantRefusal(t, err, api.Refused, c.says)
			} else if err != nil || nameOf(found) != c.want || !strings.Contains(fmt.Sprint(s.warnings), c.says) {
				t.Errorf("%+v, %v, %q", found, err, s.warnings)
			}
		})
	}
}

func TestRolledBackVolumeGetsNewestCopy(t *testing.T) {
	f := newDiskFolders(t, "V:a1")
	f.keep = 2
	f.write("V", &setup.Description{Version: 1, Images: []setup.Image{imageOf("a2")}})
	if _, found, err := f.search("V/a", "V/a1*"); err != nil || found.LiveID != 2 {
		t.Errorf("%+v, %v", found, err)
	}
}

func TestInPlaceSparesTwin(t *testing.T) {
	for _, live := range []string{"V/b2*", "V/b2* V/c1"} {
		f := newDiskFolders(t, "V:a1,b2")
		s, found, err := f.search("V/a", live)
		f.check(err)
		err = new(Service).locate(t.Context(), found, s, &transfer.ImageReplacement{})
		apitest.WantRefusal(t, err, api.Refused, "may be another image")
	}
}

func TestInPlaceOnUnreadVolume(t *testing.T) {
	f := newDiskFolders(t, "V:a1")
	s, found, err := f.search("V/a", "")
	f.check(err)
	s.live.unread = []string{"V"}
	var order transfer.ImageReplacement
	f.check(new(Service).locate(t.Context(), found, s, &order))
	if order.Image != "V/a" || order.Expected != nil || !strings.Contains(fmt.Sprint(s.warnings), "by its name") {
		t.Errorf("%+v, %q", order, s.warnings)
	}
}

// choose returns the decision about image a in the restore of volume V: "here", "elsewhere" or "conflict".
func (f *diskFolders) choose(ctx context.Context, order api.RestoreVolume, left *setup.DepartedDisk) (outcome string) {
	f.check(archive.WithVolumePoint(ctx, f.store, "V", "", order.Point, func(p *archive.VolumePoint) error {
		m := &movedDisks{r: &volumeRestore{order: order, point: p}}
		m.store, m.live, m.index = f.store, liveOf(""), p.Survey.Disks(ctx, readIdentities)
		own, err := archive.ByName("a", "")(p.Survey)
		f.check(err)
		switch c := m.choose(ctx, "a", own, left); {
		case c == own:
			outcome = fmt.Sprint("here ", m.warnings)
		case m.r.result.Elsewhere[0].Conflict:
			outcome = "conflict " + m.r.result.Elsewhere[0].Reason
		default:
			outcome = "elsewhere " + m.r.result.Elsewhere[0].Reason
		}
		return nil
	}))
	return outcome
}

func TestVolumeLeavesOutOnlyWhatAnotherBrings(t *testing.T) {
	for name, c := range map[string]struct {
		points, want, says string
		order              api.RestoreVolume
		left               *setup.DepartedDisk
		damaged            bool
	}{
		"moved":            {points: "V:a1 W:a1<V", want: "elsewhere", says: "restore volume W"},
		"trial":            {points: "V:a1 T:a1 V:a1 T:a1", want: "here", says: "existed at once"},
		"trial or move":    {points: "V:a1 T:a1", want: "conflict", says: "show no move"},
		"chosen point":     {points: "V:a1 T:a1", want: "here", order: api.RestoreVolume{AsOfPoint: new(true)}},
		"unseen elsewhere": {points: "V:a1 V:>W", want: "conflict", left: &setup.DepartedDisk{BackedUpTo: "/other"}},
		"damaged":          {points: "V:a1 W:a1<V", want: "conflict", says: "damaged", damaged: true},
		"damage is skipped": {points: "V:a1 W:a1<V", want: "here", says: "damaged", damaged: true,
			order: api.RestoreVolume{SkipDamaged: true}},
		"a backup follows the plan": {points: "V:a1 W:a1<V V:>W", want: "elsewhere",
			order: api.RestoreVolume{Point: "2001-09-09T02", AsOfPoint: new(false)}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newDiskFolders(t, c.points)
			if files, _ := filepath.Glob(f.dir + "/W-*/*.qcow2"); c.damaged {
				f.check(os.Remove(files[0]))
			}
			if got := f.choose(t.Context(), c.order, c.left); !strings.HasPrefix(got, c.want) ||
				!strings.Contains(got, c.says) {
				t.Error(got)
			}
		})
	}
}

func TestDeletedDiskIsSearchedForOnce(t *testing.T) {
	for points, want := range map[string]bool{"V:a1": true, "V:a1 V:>W": true, "V:a1 V:": false} {
		f := newDiskFolders(t, points)
		w, err := archive.OpenWriter(t.Context(), f.store, idOfVolume("V"), "V", false)
		f.check(err)
		f.check(searchMissing(t.Context(), w, idOfVolume("V"), &setup.Description{}, func(got map[string]bool) error {
			if got[sharedNAA] != want {
				t.Errorf("after %s: %v", points, got)
			}
			return nil
		}))
	}
}

func TestMovedDiskOutlivesReuseOfItsPath(t *testing.T) {
	for _, moved := range []bool{false, true} {
		f := newDiskFolders(t, "V:a1")
		d := &setup.Description{Version: 1, Images: []setup.Image{imageOf("a2")}}
		if d.Images[0].NAA = "5000000000000002"; moved {
			d.Departed = []setup.DepartedDisk{{NAA: sharedNAA, Serial: "1", Now: "X/a"}}
		}
		f.write("V", d)
		f.write("V", d)
		points, err := archive.Points(t.Context(), f.store, "V")
		if f.check(err); (len(points) == 2) != moved {
			t.Errorf("moved %v: %+v", moved, points)
		}
	}
}

func TestContinuedPointKeepsFilesOfItsSetup(t *testing.T) {
	f, ctx := newDiskFolders(t, ""), t.Context()
	w, err := archive.OpenWriter(ctx, f.store, idOfVolume("V"), "V", false)
	f.check(err)
	p, d := &archive.Point{Taken: f.clock}, &setup.Description{Version: 1}
	d.Images = []setup.Image{imageOf("a1"), imageOf("b2")}
	f.check(w.Begin(ctx, p))
	f.check(w.AddSetup(ctx, p, d.Encode))

	w, err = archive.OpenWriter(ctx, f.store, idOfVolume("V"), "V", false)
	f.check(err)
	swapped := volumeListing{liveIDs: map[string]uint64{"a": 2, "b": 1}}
	_, err = (&backupRun{writer: w}).writeSetup(ctx, w.Points[0], swapped)
	if err != nil || swapped.liveIDs["a"] != 1 || swapped.liveIDs["b"] != 2 {
		t.Errorf("%v, %v", swapped.liveIDs, err)
	}
}

func TestMoveStaysProven(t *testing.T) {
	for points, want := range map[string]bool{"V:a1 V:>W": false, "V:a1 V:>W?": true, "V:a1 V:>X": true} {
		f := newDiskFolders(t, points)
		w, err := archive.OpenWriter(t.Context(), f.store, idOfVolume("V"), "V", false)
		f.check(err)
		// If W can be read, the image at W/a has no proof because it is another image, such as a trial restore.
		for _, unread := range []string{"W", "X", "W/a"} {
			d := &setup.Description{}
			d.Departed = []setup.DepartedDisk{{NAA: sharedNAA, Now: "W/a", Unproven: true, ProofUnread: unread == "W/a"}}
			if !d.Departed[0].ProofUnread {
				d.Unread = []string{unread}
			}
			f.check(searchMissing(t.Context(), w, idOfVolume("V"), d, func(map[string]bool) error { return nil }))
			if d.Departed[0].Unproven != (want || unread == "X") {
				t.Errorf("after %s, with %s unread: %+v", points, unread, d.Departed)
			}
		}
	}
}
