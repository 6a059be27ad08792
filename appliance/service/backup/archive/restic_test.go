package archive

import (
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
