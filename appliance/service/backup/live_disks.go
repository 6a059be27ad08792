package backup

import (
	"context"
	"slices"

	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/setup"
	"lunar/appliance/service/snapshot"
)

// liveDisks finds the cluster's images by name, identity and file. The zero value has none.
type liveDisks struct {
	byName map[string]*setup.LiveDisk // with the path in a catalog's form
	byNAA  map[string][]*setup.LiveDisk
	byFile map[liveFile]*setup.LiveDisk
	unread []string // the volumes of which some unmapped images, or their identities, may be unknown

	cameFrom func(d *setup.LiveDisk, volumeID string) bool // whether the image remembers a backup on that volume
}

type liveFile struct {
	volumeID string
	id       uint64
}

// readLiveDisks returns an empty liveDisks with its error.
func (svc *Service) readLiveDisks(ctx context.Context) (*liveDisks, error) {
	all, unread, err := svc.deps.Setups.LiveDisks(ctx)
	if err != nil {
		return &liveDisks{}, err
	}
	l, answers := indexLiveDisks(all, unread), map[[2]string]bool{}
	l.cameFrom = func(d *setup.LiveDisk, volumeID string) bool {
		key := [2]string{d.Name(), volumeID}
		if _, asked := answers[key]; !asked {
			answers[key], _ = svc.wasBackedUpOn(ctx, d, volumeID) // an error counts as no
		}
		return answers[key]
	}
	return l, nil
}

// wasBackedUpOn reports whether an image remembers a backup on that volume.
func (svc *Service) wasBackedUpOn(ctx context.Context, d *setup.LiveDisk, volumeID string) (was bool, err error) {
	err = svc.deps.Volumes.With(d.Volume, func(_ *volumes.Volume, att *volumes.Attachment) (err error) {
		was, err = snapshot.WasBackedUpOn(ctx, att, d.Path, volumeID)
		return err
	})
	return was, err
}

func indexLiveDisks(all []setup.LiveDisk, unread []string) *liveDisks {
	l := &liveDisks{byName: map[string]*setup.LiveDisk{}, byNAA: map[string][]*setup.LiveDisk{},
		byFile: map[liveFile]*setup.LiveDisk{}, unread: unread}
	for i := range all {
		d := &all[i]
		l.byName[archive.StoredPath(d.Name())] = d
		if d.NAA != "" {
			l.byNAA[d.NAA] = append(l.byNAA[d.NAA], d)
		}
		if d.ID != 0 {
			l.byFile[liveFile{d.VolumeID, d.ID}] = d
		}
	}
	return l
}

// find returns the images that a copy with that identity may be of. If several have the identity, it prefers the
// image with the given name, then the mapped one, and then the copy's own file.
func (l *liveDisks) find(c *archive.Copy, naa, name string) []*setup.LiveDisk {
	same := l.byNAA[naa]
	if d := l.byName[name]; slices.Contains(same, d) {
		return []*setup.LiveDisk{d}
	}
	if i := slices.IndexFunc(same, func(d *setup.LiveDisk) bool { return d.Mapped }); i >= 0 {
		return same[i : i+1]
	}
	if d := l.fileOf(c); d != nil {
		return []*setup.LiveDisk{d}
	}
	return same
}

// mayBeTwin reports whether an image with the identity of a copy may be another image, as from a trial restore: the
// copied file is still there beside it, or it is on another volume and shows no sign of a move.
func (l *liveDisks) mayBeTwin(c *archive.Copy, image *setup.LiveDisk) bool {
	if file := l.fileOf(c); file != nil {
		return file != image
	}
	lacksFile := image.ID == 0 && !slices.Contains(l.unread, image.Volume) // only its LUN is left
	if lacksFile || image.VolumeID == c.VolumeID() || image.Volume == c.Volume {
		return false
	}
	return !l.cameFrom(image, c.VolumeID())
}

// fileOf returns the image whose file was copied, or nil.
func (l *liveDisks) fileOf(c *archive.Copy) *setup.LiveDisk {
	return l.byFile[liveFile{c.VolumeID(), c.LiveID}]
}

// decodeOrEmpty returns an empty setup for one that is missing or not valid.
func decodeOrEmpty(data []byte) *setup.Description {
	d, err := setup.Decode(data)
	if err != nil {
		return &setup.Description{}
	}
	return d
}

// disksIn returns the NAAs of the disks that a volume's setup lists, as its images or as absent.
func disksIn(d *setup.Description, index *archive.DiskIndex, volumeID string) map[string]bool {
	naas := d.Absent()
	for _, im := range d.Images {
		naas[im.NAA] = true
		if im.IdentityUnread {
			disk, _ := index.DiskOfLive(volumeID, im.ID, "")
			naas[disk.NAA] = true
		}
	}
	return naas
}

// readIdentities is an archive.IdentityReader.
func readIdentities(data []byte) ([]archive.Image, error) {
	d, err := setup.Decode(data)
	if err != nil {
		return nil, err
	}
	return identitiesIn(d), nil
}

func identitiesIn(d *setup.Description) (all []archive.Image) {
	for _, im := range d.Images {
		all = append(all, archive.Image{Path: im.Path, LiveID: im.ID, NAA: im.NAA})
	}
	return all
}

// nameOf returns the VOLUME/PATH that a copy has in its point.
func nameOf(c *archive.Copy) string { return c.Volume + "/" + c.Path }

// originOf names a copy's point and folder.
func originOf(c *archive.Copy) string { return "point " + c.Point + " in " + c.Folder() }
