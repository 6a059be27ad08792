package archive

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// resolveVersions is followVersions, but keeps a stand-in only if its header fits the catalog. It may be from
// before a merge, in a listing that omits the right version, which would then be deleted as garbage.
// One that cannot be checked is not kept either; after that error the catalog must not be stored.
func (c *Catalog) resolveVersions(ctx context.Context, s destination.Store) (err error) {
	recorded := c.followVersions()
	for _, name := range slices.Sorted(maps.Keys(recorded)) {
		fits, checkErr := c.fitsChain(ctx, s, name)
		if err = cmp.Or(err, checkErr); !fits {
			*c.Files[name] = recorded[name]
		}
	}
	return err
}

// fitsChain reports whether a file's header names its recorded backing file, or during its merge the one below.
func (c *Catalog) fitsChain(ctx context.Context, s destination.Store, name string) (bool, error) {
	f, err := c.openFile(ctx, s, name)
	if err = c.diagnose(ctx, s, err); errors.Is(err, qcow2.ErrDamaged) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer f.close()
	lower := c.Files[f.record.Backing]
	merged := lower != nil && f.Backing == lower.Backing && slices.Contains(c.merging(), name)
	return merged || f.Backing == f.record.Backing, nil
}

// followVersions finds each file's version in the listing, since `restic copy` and `restic tag` change
// the IDs of snapshots: the one that stems from the recorded version, or else as a stand-in the only one, if it
// stems from any or is being merged. It returns the former records of the files that have got a stand-in.
func (c *Catalog) followVersions() map[string]storedFile {
	recorded := map[string]storedFile{}
	for name, f := range c.Files {
		found := c.byName[name]
		if slices.ContainsFunc(found, func(e destination.Entry) bool { return e.Version == f.Version }) {
			continue
		}
		if i := slices.IndexFunc(found, func(e destination.Entry) bool { return e.Original == f.Version }); i >= 0 {
			f.Version = found[i].Version
		} else if len(found) == 1 && (found[0].Original != "" || slices.Contains(c.merging(), name)) {
			recorded[name] = *f
			f.Version = found[0].Version
		}
	}
	return recorded
}
