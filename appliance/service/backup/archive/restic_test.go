package archive

import (
	"context"
	"io"
	"path"
	"testing"

	"lunar/appliance/service/backup/destination"
)

// `restic copy` after each run leaves two versions of a merged file, and gives both new IDs.
func TestVersionsOfCopiedRepository(t *testing.T) {
	entries := []destination.Entry{
		{Name: "V/f", Version: "copy1", Original: "first"}, {Name: "V/f", Version: "copy2", Original: "merged"},
		{Name: "V/f", Version: "copy3", Original: "later"},
	}
	for recorded, want := range map[string]string{"merged": "copy2", "first": "copy1", "copy2": "copy2", "x": "x"} {
		c := Catalog{folder: "V", Files: map[string]*storedFile{"f": {Version: recorded}}}
		c.setListing(entries)
		if c.followVersions(); c.Files["f"].Version != want {
			t.Errorf("%s has become %s, want %s", recorded, c.Files["f"].Version, want)
		}
	}
}

// otherVersionStore lists one file only in the version "other", and opens it in any.
type otherVersionStore struct {
	destination.Store
	file, original string
}

func (s otherVersionStore) List(ctx context.Context) ([]destination.Entry, error) {
	all, err := s.Store.List(ctx)
	for i := range all {
		if path.Base(all[i].Name) == s.file {
			all[i].Version, all[i].Original, all[i].Size = "other", s.original, -1
		}
	}
	return all, err
}

func (s otherVersionStore) Open(ctx context.Context, name, _ string) (io.ReadCloser, error) {
	return s.Store.Open(ctx, name, "")
}

// The listing lacks the recorded version of the third file. The header of the listed one names the second.
func TestOnlyAFittingVersionStandsIn(t *testing.T) {
	for name, c := range map[string]struct {
		chain    []int // as recorded, from the top
		original string
		merging  bool
		want     string
	}{
		"neither copied nor merged":           {[]int{2, 1, 0}, "", false, "recorded"},
		"copied":                              {[]int{2, 1, 0}, "first", false, "other"},
		"copied before the last merge":        {[]int{2, 0}, "first", false, "recorded"},
		"copied from a merge that is unnamed": {[]int{2, 0, 1}, "first", false, "recorded"},
		"the result of the merge":             {[]int{2, 0, 1}, "", true, "other"},
		"from before the last merge":          {[]int{2, 0}, "", true, "recorded"},
	} {
		m, ctx := newModel(t, 1, 8*block), t.Context()
		files, s := m.addPoints(3), m.open()
		defer s.Close()
		w, err := OpenWriter(ctx, s, volumeID, "V", true)
		must(t, err)
		top, below := path.Base(files[2]), ""
		for i := len(c.chain) - 1; i >= 0; i-- {
			file := path.Base(files[c.chain[i]])
			w.Files[file].Backing, below = below, file
		}
		if w.Files[top].Version = "recorded"; c.merging {
			w.Merging = top
		}
		must(t, w.save(ctx))

		other := otherVersionStore{s, top, c.original}
		points, err := Points(ctx, other, "V")
		if must(t, err); points[2].Images[0].Damaged != (c.want == "recorded") {
			t.Errorf("%s: a reader sees %+v", name, points[2].Images[0])
		}
		w, err = OpenWriter(ctx, other, volumeID, "V", true)
		if must(t, err); w.Files[top].Version != c.want || w.Files[top].Damaged {
			t.Errorf("%s: the writer has %+v, want %s", name, w.Files[top], c.want)
		}
	}
}
