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

// The listing lacks the merged version. The one from before the merge names a backing file that is gone.
func TestOnlyACopiedVersionStandsIn(t *testing.T) {
	for original, want := range map[string]string{"": "merged", "first": "other"} {
		c := Catalog{folder: "V", Files: map[string]*storedFile{"f": {Version: "merged"}}}
		c.setListing([]destination.Entry{{Name: "V/f", Version: "other", Original: original}})
		if c.followVersions(); c.Files["f"].Version != want {
			t.Errorf("with the original %q it has become %s, want %s", original, c.Files["f"].Version, want)
		}
		c.Merging = "f" // a full destination loses the old version before the catalog names the new one
		if c.followVersions(); c.Files["f"].Version != "other" {
			t.Errorf("during a merge it has stayed %s", c.Files["f"].Version)
		}
	}
}
