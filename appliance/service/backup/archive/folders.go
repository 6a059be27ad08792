package archive

import (
	"context"
	"errors"
	"path"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

// VolumeFolder is the folder of a volume at a destination.
type VolumeFolder struct {
	Name, VolumeID string
	Volume         string // its name at the last run, or the folder's if the catalog cannot be read
	Spare          bool   // runs use another folder with this ID, as after somebody has copied one
}

// Folders lists the folders that have a file of Lunar's.
func Folders(ctx context.Context, s destination.Store) (all []VolumeFolder, err error) {
	entries, err := s.List(ctx)
	for _, e := range entries {
		name := path.Dir(e.Name)
		if name == "." || generation(e) == 0 && pointOf(e) == "" ||
			slices.ContainsFunc(all, func(f VolumeFolder) bool { return f.Name == name }) {
			continue
		}
		at := len(name) - volumeIDLength
		f := VolumeFolder{Name: name, VolumeID: name[at:], Volume: name[:at-1]}
		f.Spare = folderOf(entries, f.VolumeID) != name
		if c, _, err := loadCatalog(ctx, s, entries, name); err == nil && c.Volume != "" {
			f.Volume = c.Volume
		}
		all = append(all, f)
	}
	return all, err
}

// volumeIDLength is that of the ID in destination.FolderPattern.
const volumeIDLength = 16

// folderOf returns the folder of a volume, which may have been renamed, or "".
func folderOf(entries []destination.Entry, volumeID string) (folder string) {
	for _, e := range entries {
		if strings.HasSuffix(path.Dir(e.Name), "-"+volumeID) {
			folder = path.Dir(e.Name)
		}
	}
	return folder
}

// isFolderOf reports whether a folder was made for a volume of that name.
func isFolderOf(folder, volume string) bool {
	id, ok := strings.CutPrefix(folder, safeName(volume)+"-")
	return ok && len(id) == volumeIDLength
}

// maxNamedFolders bounds the folders in a hint.
const maxNamedFolders = 32

// withOtherFolders adds to the refusal of a folder, as for its password, which others can be asked for.
func withOtherFolders(err error, entries []destination.Entry, refused string) error {
	var others []string
	for _, e := range entries {
		folder := path.Dir(e.Name)
		if generation(e) > 0 && folder != refused && len(others) < maxNamedFolders && !slices.Contains(others, folder) {
			others = append(others, folder)
		}
	}
	e, ok := errors.AsType[*api.Error](err)
	if !ok || e.Code != api.Refused || len(others) == 0 {
		return err
	}
	return e.Reworded("%s", e.Message).
		WithHint("%s; or specify a volume other than %s: %s", e.Hint, refused, strings.Join(others, ", "))
}
