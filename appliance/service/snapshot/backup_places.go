package snapshot

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
	"lunar/datapath/protocol"
)

// A backup's snapshot keeps its path when the image is renamed or moved, and does not hold the image's identity.
// So the image remembers, in images.PlacesAttribute, its last snapshot at each of maxPlaces places. A place is a
// volume, a path and a destination. Renames, reverts and moves keep that attribute, and restored copies lack it.
const maxPlaces = 8

// placeEntry returns VOLUMEID:CHECKSUM:RUN for a snapshot of an image, and the part that stands for its place.
func placeEntry(volumeID, path, snapshot string) (entry, place string) {
	run := strings.LastIndex(snapshot, "-") + 1
	place = fmt.Sprintf("%s:%.6x:", volumeID, sha256.Sum256([]byte(snapshot[:run]+"/"+path)))
	return place + snapshot[run:], place
}

func readPlaces(ctx context.Context, att *volumes.Attachment, path string) ([]string, error) {
	value, err := att.IO.Attribute(ctx, path, images.PlacesAttribute)
	if errors.Is(err, unix.ENODATA) {
		err = nil
	}
	return strings.Fields(string(value)), err
}

// WasBackedUpOn reports whether an image remembers a backup on that volume.
func WasBackedUpOn(ctx context.Context, att *volumes.Attachment, path, volumeID string) (bool, error) {
	entries, err := readPlaces(ctx, att, path)
	return slices.ContainsFunc(entries, func(e string) bool { return strings.HasPrefix(e, volumeID+":") }), err
}

// NoteBackupPlace lets an image remember that a backup's snapshot has it under its present path. It returns the IDs
// of the other volumes on which the image was backed up, also with an error.
func NoteBackupPlace(
	ctx context.Context, att *volumes.Attachment, volumeID, path, snapshot string,
) (earlierVolumes []string, _ error) {
	entries, err := readPlaces(ctx, att, path)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if id, _, _ := strings.Cut(e, ":"); id != volumeID && !slices.Contains(earlierVolumes, id) {
			earlierVolumes = append(earlierVolumes, id)
		}
	}
	f, err := att.IO.File(ctx, path)
	if err != nil {
		return earlierVolumes, err
	}
	entry, place := placeEntry(volumeID, path, snapshot)
	entries = slices.DeleteFunc(entries, func(e string) bool { return strings.HasPrefix(e, place) })
	value := strings.Join(append(entries[max(0, len(entries)-maxPlaces+1):], entry), " ")
	change := protocol.AttributeChange{Name: images.PlacesAttribute, Value: []byte(value)}
	return earlierVolumes, att.IO.ChangeAttribute(ctx, path, f.ID, change)
}

// findMovedImages sets ImageNow in the backups' snapshots whose path has no image. It reads the images' attributes
// only if there is such a snapshot. What cannot be read counts as not found.
func (svc *Service) findMovedImages(ctx context.Context, all []api.Snapshot) {
	if !slices.ContainsFunc(all, func(s api.Snapshot) bool { return protocol.BackupSnapshots.Owns(s.Name) }) {
		return
	}
	live, _ := svc.deps.Images.Images(ctx, "")
	exists := map[string]bool{}
	for i := range live {
		exists[live[i].Name()] = true
	}
	orphans := map[string]*api.Snapshot{} // by placeEntry
	for i := range all {
		s := &all[i]
		if !protocol.BackupSnapshots.Owns(s.Name) || exists[s.Volume+"/"+s.Path] {
			continue
		}
		if v, err := svc.deps.Volumes.ByName(s.Volume); err == nil {
			entry, _ := placeEntry(v.ID, s.Path, s.Name)
			orphans[entry] = s
		}
	}
	for i := 0; i < len(live) && len(orphans) > 0; i++ {
		_ = svc.deps.Volumes.With(live[i].Volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
			places, err := readPlaces(ctx, att, live[i].Path)
			for _, place := range places {
				if s := orphans[place]; s != nil {
					s.ImageNow = live[i].Name()
				}
				delete(orphans, place)
			}
			return err
		})
	}
}
