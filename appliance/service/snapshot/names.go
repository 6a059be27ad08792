package snapshot

import (
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/datapath/protocol"
)

// TemporaryPrefix and a backup's ID form the name of a snapshot that is deleted when the backup
// ends.
const TemporaryPrefix = elections.BackupPrefix

// IsTemporary reports whether name is that of a temporary snapshot, and returns its backup's ID.
func IsTemporary(name string) (id string, ok bool) {
	id, ok = strings.CutPrefix(name, TemporaryPrefix)
	return id, ok && len(id) == 8 && protocol.BackupSnapshots.Owns(name)
}

// CheckName refuses a name that is invalid or reserved for backups and replicas.
func CheckName(name string) error {
	if err := protocol.CheckSnapshotName(name); err != nil {
		return api.Errorf(api.Invalid, "%v", err)
	}
	if owner := protocol.OwnerOf(name); owner != protocol.UserSnapshots {
		return api.Errorf(api.Invalid, "snapshot name %q is reserved for %ss", name, owner.Name).
			WithHint("choose another name")
	}
	return nil
}

// checkNameSyntax refuses names that no snapshot can have. The coordinator does so too, but its
// error would count as a failure of the node.
func checkNameSyntax(names ...string) error {
	for _, name := range names {
		if err := protocol.CheckSnapshotName(name); err != nil {
			return api.Errorf(api.Invalid, "%v", err)
		}
	}
	return nil
}

// ImagesOfOneVolume splits image names into volume and paths. It fails unless all name the same
// volume.
func ImagesOfOneVolume(names []string) (volume string, paths []string, err error) {
	if len(names) == 0 {
		return "", nil, api.Errorf(api.Invalid, "no image was specified").
			WithHint("specify the images to snapshot: VOLUME/PATH...")
	}
	for _, name := range names {
		on, path, err := api.SplitImage(name)
		if err != nil {
			return "", nil, err
		}
		if volume != "" && on != volume {
			return "", nil, api.Errorf(api.Invalid, "%s and %s are on different volumes", names[0], name).
				WithHint("a snapshot covers images of one volume: take a snapshot for each volume")
		}
		volume, paths = on, append(paths, path)
	}
	return volume, paths, nil
}

// checkImageList refuses paths that cannot make one snapshot.
func checkImageList(volume string, paths []string) error {
	if len(paths) > protocol.MaxSnapshotImages {
		return api.Errorf(api.Invalid, "%d images exceed the limit of %d in one snapshot",
			len(paths), protocol.MaxSnapshotImages).
			WithHint("take several snapshots; a schedule does that automatically")
	}
	for i, path := range paths {
		if slices.Contains(paths[:i], path) {
			return api.Errorf(api.Invalid, "image %s/%s is named twice", volume, path)
		}
	}
	return nil
}
