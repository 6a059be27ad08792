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
	"lunar/datapath/protocol"
)

// A backup's snapshot keeps its path when the image is renamed or moved, and does not hold the image's identity.
// So the image remembers, in placesAttribute, checksums of the last maxPlaces places at which it was backed up.
// Renames, reverts and moves keep that attribute.
const (
	placesAttribute = "user.lunar.backed-up"
	maxPlaces       = 4
)

func placeChecksum(volumeID, path string) string {
	return fmt.Sprintf("%.6x", sha256.Sum256([]byte(volumeID+"/"+path)))
}

func readPlaces(ctx context.Context, att *volumes.Attachment, path string) ([]string, error) {
	value, err := att.IO.Attribute(ctx, path, placesAttribute)
	if errors.Is(err, unix.ENODATA) {
		err = nil
	}
	return strings.Fields(string(value)), err
}

// NoteBackupPlace lets an image remember that a backup's snapshot has it under its present path.
func NoteBackupPlace(ctx context.Context, att *volumes.Attachment, volumeID, path string) error {
	place := placeChecksum(volumeID, path)
	places, err := readPlaces(ctx, att, path)
	if err != nil || slices.Contains(places, place) {
		return err
	}
	f, err := att.IO.File(ctx, path)
	if err != nil {
		return err
	}
	value := strings.Join(append(places[max(0, len(places)-maxPlaces+1):], place), " ")
	change := protocol.AttributeChange{Name: placesAttribute, Value: []byte(value)}
	return att.IO.ChangeAttribute(ctx, path, f.ID, change)
}

// findMovedImages sets ImageNow in the backups' snapshots whose path has no image. It reads the images' attributes
// only if there is such a snapshot. What cannot be read counts as not found.
func (svc *Service) findMovedImages(ctx context.Context, all []api.Snapshot) {
	if !slices.ContainsFunc(all, func(s api.Snapshot) bool { return protocol.IsBackupSnapshot(s.Name) }) {
		return
	}
	live, _ := svc.images.Images(ctx, "")
	exists := map[string]bool{}
	for i := range live {
		exists[live[i].Name()] = true
	}
	orphans := map[string][]*api.Snapshot{} // by placeChecksum
	for i := range all {
		s := &all[i]
		if !protocol.IsBackupSnapshot(s.Name) || exists[s.Volume+"/"+s.Path] {
			continue
		}
		if v, err := svc.volumes.ByName(s.Volume); err == nil {
			place := placeChecksum(v.ID, s.Path)
			orphans[place] = append(orphans[place], s)
		}
	}
	for i := 0; i < len(live) && len(orphans) > 0; i++ {
		_ = svc.volumes.With(live[i].Volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
			places, err := readPlaces(ctx, att, live[i].Path)
			for _, place := range places {
				for _, s := range orphans[place] {
					s.ImageNow = live[i].Name()
				}
				delete(orphans, place)
			}
			return err
		})
	}
}
