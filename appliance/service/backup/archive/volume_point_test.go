package archive

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/backup/retention"
)

// runWithSetup writes a point whose setup is its own name, and keeps two.
func (m *modelImage) runWithSetup() string {
	ctx, s := m.t.Context(), m.open()
	defer s.Close()
	w, err := OpenWriter(ctx, s, volumeID, "V", false)
	must(m.t, err)
	m.clock = m.clock.Add(time.Hour)
	p := &Point{Taken: m.clock}
	must(m.t, w.Begin(ctx, p))
	m.points[p.Name] = slices.Clone(m.content)
	must(m.t, w.AddSetup(ctx, p, func() ([]byte, error) { return fmt.Appendf(nil, "%q", p.Name), nil }))
	must(m.t, w.Add(ctx, p, m.source(w, m.content)))
	must(m.t, w.Commit(ctx, p, p.Taken))
	keep, err := retention.Parse("2")
	must(m.t, err)
	_, err = w.Prune(ctx, "", keep, time.UTC)
	must(m.t, err)
	return p.Name
}

func (m *modelImage) setupOf(point string) (setup []byte, err error) {
	s := m.open()
	defer s.Close()
	err = WithVolumePoint(m.t.Context(), s, "V", "", point, func(v *VolumePoint) (err error) {
		setup, err = v.Setup(m.t.Context(), v.SetupPoints()[0])
		return err
	})
	return setup, err
}

func TestSetupLivesAndGoesWithItsPoint(t *testing.T) {
	m := newModel(t, 1, 16*block)
	m.runWithSetup()
	older, newer := m.runWithSetup(), m.runWithSetup()
	files := m.files("setup-*")
	if got, err := m.setupOf(older); len(files) != 2 || err != nil || string(got) != `"`+older+`"` {
		t.Fatalf("%v: %s, %v", files, got, err)
	}

	m.damage(files[1])
	if v, err := m.tryVerify(VerifyOptions{}, nil); err != nil || !v.OK {
		t.Errorf("without reading: %+v, %v", v, err)
	}
	v, err := m.tryVerify(VerifyOptions{ReadPercent: 1}, nil)
	m.wantFault(v, err, true, 1, "checksum is wrong")
	v, err = m.tryVerify(VerifyOptions{}, nil)
	m.wantFault(v, err, true, 1, "detected earlier")
	if points := m.verify(); points[0].SetupDamaged || !points[1].SetupDamaged {
		t.Errorf("%+v", points)
	}

	m.runWithSetup()
	lost := m.runWithSetup()
	if left := m.files("setup-" + newer + "*"); len(left) > 0 {
		t.Errorf("%v are left", left)
	}
	must(t, os.Remove(m.files(setupFileOf(lost))[0]))
	v, err = m.tryVerify(VerifyOptions{}, nil)
	m.wantFault(v, err, true, 1, "is missing")
	if _, err := m.setupOf(""); !errors.Is(err, qcow2.ErrDamaged) {
		t.Errorf("a lost setup: %v", err)
	}
}

func FuzzSetupFile(f *testing.F) {
	f.Add(encodeSetup("p", []byte(`{"version":1}`)))
	f.Fuzz(func(t *testing.T, data []byte) {
		setup, err := decodeSetup("p", data)
		if err != nil {
			return
		}
		if _, err := decodeSetup("q", data); err == nil {
			t.Errorf("%s also passes for another point's", setup)
		}
	})
}

// imagesOf parses "PATH:ID ...".
func imagesOf(text string) (all []Image) {
	for _, field := range strings.Fields(text) {
		path, id, _ := strings.Cut(field, ":")
		all = append(all, Image{Path: path, LiveID: uint64(id[0] - '0')})
	}
	return all
}

func TestCopiesOfAVolume(t *testing.T) {
	for name, c := range map[string]struct {
		points            []string // "SERIES IMAGES", the newest first; their names are 0, 1 and so on
		listed, setupFrom string
		want              string // "PATH=POINT/PATH ..."
	}{
		"a partial point":   {[]string{"x a:1", "y a:1 b:2", "y b:2"}, "a:1 b:2 c:3", "0", "a=0/a b=1/b"},
		"a deleted image":   {[]string{"x a:1", "x b:2"}, "a:1", "0", "a=0/a"},
		"swapped names":     {[]string{"x c:3", "y a:1 b:2"}, "a:2 b:1 c:3", "0", "a=1/b b=1/a c=0/c"},
		"a reverted one":    {[]string{"x c:3", "y a:1"}, "a:4 c:3", "0", "a=1/a c=0/c"},
		"a reused name":     {[]string{"x c:3", "y a:1"}, "a:4 b:1 c:3", "0", "b=1/a c=0/c"},
		"a freed name":      {[]string{"x c:3", "y a:9", "z x:4"}, "a:4 c:3", "0", "a=2/x c=0/c"},
		"reused later":      {[]string{"x old:1 db:2", "x db:1"}, "db:1", "1", "db=0/db old=0/old"},
		"reverted later":    {[]string{"x a:2", "x a:1"}, "a:1", "1", "a=0/a"},
		"an unknown ID":     {[]string{"x a:0", "x a:1"}, "a:1", "0", "a=0/a"},
		"reverted in a run": {[]string{"x a:2", "x a:1"}, "a:1", "0", "a=0/a"},
		"an old unknown ID": {[]string{"x c:3", "y a:1", "y a:0"}, "a:4 c:3", "0", "a=1/a c=0/c"},
		"an ID known since": {[]string{"x a:1", "x a:0"}, "a:0", "0", "a=0/a"},
		"renamed as well":   {[]string{"x a:2", "x b:2"}, "a:1 b:3", "0", "a=0/a"},
		"no setup":          {[]string{"x a:1", "y b:2 old:1", "x gone:3"}, "", "", "a=0/a b=1/b"},
		"an older setup":    {[]string{"x n:4", "y m:5", "x a:1", "z gone:3"}, "a:1", "2", "a=2/a m=1/m n=0/n"},
	} {
		v := &VolumePoint{catalog: &Catalog{}}
		for i, text := range c.points {
			series, images, _ := strings.Cut(text, " ")
			v.points = append(v.points, &Point{Name: fmt.Sprint(i), Series: series, Images: imagesOf(images)})
		}
		copies, err := v.Copies(imagesOf(c.listed), c.setupFrom)
		var got []string
		for _, path := range slices.Sorted(maps.Keys(copies)) {
			got = append(got, path+"="+copies[path].Point+"/"+copies[path].Path)
		}
		if err != nil || strings.Join(got, " ") != c.want {
			t.Errorf("%s: %v, %v; want %s", name, got, err, c.want)
		}
	}
}

// The image was reverted after its copy. After the restored point, another image was renamed to its path.
func TestDisplacedCopyOfARevertedImage(t *testing.T) {
	for _, c := range []struct {
		saved, wanted string
		found         bool
	}{{"6001", "6001", true}, {"6001", "6002", false}, {"6001", "", false}, {"", "", false}} {
		earlier := &Point{Name: "earlier", Images: []Image{{Path: "a", LiveID: 1, NAA: c.saved, Displaced: true}}}
		reverted := Image{Path: "a", LiveID: 3, NAA: c.wanted}
		v := &VolumePoint{catalog: &Catalog{}, points: []*Point{{Name: "restored"}, earlier}}
		if copies, err := v.Copies([]Image{reverted}, "restored"); err != nil || (copies["a"] != nil) != c.found {
			t.Errorf("%+v: for an omitted image: %v, %v", c, copies, err)
		}
		got := v.earlierCopy(&Copy{Image: reverted, Point: "restored"}, nil, func(*Copy) bool { return true })
		if (got != nil) != c.found {
			t.Errorf("%+v: for a damaged copy: %v", c, got)
		}
	}
}

// Another disk had the image's path for a while. Then the first disk was restored there, as a new file.
func TestCopyOfAnotherDiskHidesNoOlderCopy(t *testing.T) {
	for _, c := range []struct{ oldest, between, want string }{
		{"6001", "6002", "oldest"},
		{"6001", "6001", "between"},
		{"6001", "", "between"},
		{"", "6002", "between"}, // which the restore then skips as another disk; it replaces no damaged copy
	} {
		v := &VolumePoint{catalog: &Catalog{}, points: []*Point{
			{Name: "restored"},
			{Name: "between", Images: []Image{{Path: "a", LiveID: 2, NAA: c.between}}},
			{Name: "oldest", Images: []Image{{Path: "a", LiveID: 1, NAA: c.oldest}}},
		}}
		image := Image{Path: "a", LiveID: 3, NAA: "6001"}
		copies, err := v.Copies([]Image{image}, "restored")
		if err != nil || copies["a"] == nil || copies["a"].Point != c.want {
			t.Errorf("%+v: for an omitted image: %+v, %v", c, copies["a"], err)
		}
		got := v.earlierCopy(&Copy{Image: image, Point: "restored"}, nil, func(*Copy) bool { return true })
		if none := c.oldest == ""; none != (got == nil) || !none && got.Point != c.want {
			t.Errorf("%+v: for a damaged copy: %+v", c, got)
		}
	}
}

func TestEarlierGoodCopy(t *testing.T) {
	v := &VolumePoint{catalog: &Catalog{}, dead: map[string]bool{"0": true, "1": true}}
	for i, images := range []string{"a:1", "a:1", "other:2", "old:1 a:3", "a:1"} {
		p := &Point{Name: fmt.Sprint(i), Images: imagesOf(images)}
		p.Images[0].File, v.points = p.Name, append(v.points, p)
	}
	good := func(c *Copy) bool { return !v.Damaged(c) }
	c := v.earlierCopy(v.catalog.copyOf(nil, v.points[0], 0), nil, good)
	if c == nil || c.Point != "3" || c.Path != "old" {
		t.Errorf("%+v", c)
	}

	v.points = []*Point{{Name: "0", Images: imagesOf("a:4 b:1")}, {Name: "1", Images: imagesOf("a:1")}}
	damaged := v.catalog.copyOf(nil, v.points[0], 0)
	if c := v.earlierCopy(damaged, map[uint64]bool{1: true, 4: true}, good); c != nil {
		t.Errorf("a gets the data of b: %+v", c)
	}
	if v.earlierCopy(damaged, map[uint64]bool{4: true}, good) == nil {
		t.Error("the copy from before a revert is not taken")
	}
}

func TestFolderOfAVolumeRestore(t *testing.T) {
	all := []*Catalog{
		{folder: "V-a", Points: []*Point{{Name: "20260130-100000", Taken: time.Unix(1, 0)}}},
		{folder: "V-b", Points: []*Point{{Name: "20260131-100000", Taken: time.Unix(2, 0)}}},
	}
	for _, c := range [][3]string{{"a", "", "V-a"}, {"a", "2026-01-31", "V-b"}, {"c", "2026-01-30", "V-a"}} {
		if got, _, err := choosePoint(all, "V", c[0], c[1]); err != nil || got.folder != c[2] {
			t.Errorf("%q: %+v, %v", c, got, err)
		}
	}
	_, _, err := choosePoint(all, "V", "c", "")
	apitest.WantRefusal(t, err, api.Refused, "V-a has 20260130-100000", "V-b has")
}

func TestNewestPointOfTwoFolders(t *testing.T) {
	folderWith := func(names ...string) *Catalog {
		c := &Catalog{}
		for _, name := range names {
			taken, err := time.Parse("20060102-150405", name)
			must(t, err)
			c.Points = append(c.Points, &Point{Name: name, Taken: taken})
		}
		return c
	}
	all := []*Catalog{folderWith("20260130-100000", "20260201-100000"), folderWith("20260131-090000", "20260131-223000")}
	for given, want := range map[string]string{
		"": "20260201-100000", "2026-01": "20260131-223000", "2026-01-30": "20260130-100000",
		"2026-01-31T09:00": "20260131-090000", "2026-01-31 09": "20260131-090000", "20260131-09": "20260131-090000",
	} {
		if _, p := newestPoint(all, given, func(*Point) bool { return true }); p == nil || p.Name != want {
			t.Errorf("%q: %+v, want %s", given, p, want)
		}
	}
}

// The oldest copy has no identity, and probably belongs to the other disk, whose own copy cannot be taken.
func TestCopyBehindAnotherDiskIsNoFallback(t *testing.T) {
	v := &VolumePoint{catalog: &Catalog{}, points: []*Point{
		{Name: "restored"},
		{Name: "between", Images: []Image{{Path: "a", LiveID: 2, NAA: "6002"}}},
		{Name: "oldest", Images: []Image{{Path: "a", LiveID: 1}}},
	}}
	image, renamed := Image{Path: "a", LiveID: 3, NAA: "6001"}, Image{Path: "b", LiveID: 2, NAA: "6002"}
	copies, err := v.Copies([]Image{image, renamed}, "restored")
	if err != nil || copies["a"] != nil || copies["b"] == nil {
		t.Errorf("the other disk was renamed: for an omitted image: %+v, %v", copies, err)
	}
	damaged := &Copy{Image: image, Point: "restored"}
	if got := v.earlierCopy(damaged, map[uint64]bool{2: true}, func(*Copy) bool { return true }); got != nil {
		t.Errorf("the other disk was renamed: for a damaged copy: %+v", got)
	}
	if got := v.earlierCopy(damaged, nil, func(c *Copy) bool { return c.Point != "between" }); got != nil {
		t.Errorf("the other disk's copy is damaged too: %+v", got)
	}
}
