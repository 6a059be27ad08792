package archive

import (
	"cmp"
	"context"
	"path"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

// foldersIn returns the folders that may have a catalog, in the order of the entries.
func foldersIn(entries []destination.Entry) (folders []string) {
	seen := map[string]bool{}
	for _, e := range entries {
		// A destination that is itself a volume's folder has a catalog at its top.
		if folder := path.Dir(e.Name); !seen[folder] && (folder != "." || generation(e) > 0) {
			seen[folder], folders = true, append(folders, folder)
		}
	}
	return folders
}

// Listing is Points, but without a volume it names the folders that cannot be read, and lists the others.
// It fails if that leaves no point, or if the destination stops answering.
func Listing(
	ctx context.Context, s destination.Store, volume string, read IdentityReader, annotate Annotator,
) (out api.BackupListing, err error) {
	add := func(all ...*Catalog) {
		out.Points = append(out.Points, indexDisks(ctx, s, all, read).Describe(annotate)...)
	}
	if volume != "" {
		out.Points = []api.BackupPoint{}
		err = withCatalogs(ctx, s, volume, func(all []*Catalog) error { add(all...); return nil })
		return out, err
	}
	partial := false
	err = withListing(ctx, s, func(entries []destination.Entry) error {
		out, partial = api.BackupListing{Points: []api.BackupPoint{}}, false
		var first error
		for _, folder := range foldersIn(entries) {
			c, _, err := loadCatalog(ctx, s, entries, folder)
			switch {
			case err == nil:
				c.setListing(entries)
				_ = c.resolveVersions(ctx, s) // one file must not hide the others
				add(c)
			case api.CodeOf(err) == api.Unavailable || ctx.Err() != nil:
				return err
			default:
				first = cmp.Or(first, withOtherFolders(err, entries, folder))
				out.Unread = append(out.Unread, api.UnreadFolder{Folder: folder, Reason: messageOf(err)})
			}
		}
		partial = len(out.Points) > 0
		return first
	})
	if partial {
		err = nil
	}
	return out, err
}
