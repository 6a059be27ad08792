package archive

import (
	"context"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

// Survey has the catalogs of all folders of a destination that can be read.
type Survey struct {
	Unread []api.UnreadFolder

	store   destination.Store
	entries []destination.Entry
	volume  string     // the name or the folder that was asked for; empty for all
	named   []*Catalog // of that volume
	others  []*Catalog // not compared with the entries before Disks is called
	skipped error      // of the last unread folder
}

// loadSurvey lets no damaged folder of another volume prevent a restore.
func loadSurvey(ctx context.Context, s destination.Store, entries []destination.Entry, volume string) (*Survey, error) {
	sv := &Survey{store: s, entries: entries, volume: volume}
	for _, folder := range foldersIn(entries) {
		switch c, _, err := loadCatalog(ctx, s, entries, folder); {
		case err != nil && volume == "":
			return nil, withOtherFolders(err, entries, folder)
		case err != nil && isFolderOf(folder, volume):
			return nil, err
		case err != nil:
			sv.skipped = err
			sv.Unread = append(sv.Unread, api.UnreadFolder{Folder: folder, Reason: messageOf(err)})
		case volume == "" || volume == c.Volume || volume == folder:
			sv.prepare(ctx, c)
			sv.named = append(sv.named, c)
		default:
			sv.others = append(sv.others, c)
		}
	}
	return sv, nil
}

func (sv *Survey) prepare(ctx context.Context, c *Catalog) {
	c.setListing(sv.entries)
	_ = c.resolveVersions(ctx, sv.store) // one file must not hide the others
}

// WithSurvey calls use with a survey for a volume, given by its name or its folder, or for all volumes.
// It repeats a call that a concurrent Prune has made fail.
func WithSurvey(ctx context.Context, s destination.Store, volume string, use func(*Survey) error) error {
	return withListing(ctx, s, func(entries []destination.Entry) error {
		sv, err := loadSurvey(ctx, s, entries, volume)
		if err != nil {
			return err
		}
		return use(sv)
	})
}

// missing returns the error of an unread folder if no other folder is the volume's.
func (sv *Survey) missing() error {
	if len(sv.named) > 0 {
		return nil
	}
	return sv.skipped
}

// IsOfFolder reports whether a folder was asked for, rather than a volume's name.
func (sv *Survey) IsOfFolder() bool { return len(sv.named) == 1 && sv.named[0].Volume != sv.volume }

// Disks indexes the copies in all folders.
func (sv *Survey) Disks(ctx context.Context, read IdentityReader) *DiskIndex {
	for _, c := range sv.others {
		sv.prepare(ctx, c)
	}
	return indexDisks(ctx, sv.store, slices.Concat(sv.named, sv.others), read)
}

// Chooser selects the copy to restore.
type Chooser func(*Survey) (*Copy, error)

// ByName chooses the copy with that path in the volume's newest point whose name or date starts with point.
func ByName(image, point string) Chooser {
	isNamed := func(im Image) bool { return im.Path == image }
	return func(sv *Survey) (*Copy, error) {
		if err := sv.missing(); err != nil {
			return nil, err
		}
		if len(sv.named) == 0 {
			return nil, errNoVolume(sv.volume)
		}
		c, p := newestPoint(sv.named, point, func(p *Point) bool { return slices.ContainsFunc(p.Images, isNamed) })
		if p == nil {
			return nil, api.Errorf(api.NotFound, "the destination has no %s with image %s/%s",
				strings.TrimSpace("restore point "+point), sv.volume, image).
				WithHint("`lunarctl backup points --from DESTINATION` lists the restore points; their times are in UTC")
		}
		return c.copyOf(sv.store, p, slices.IndexFunc(p.Images, isNamed)), nil
	}
}
