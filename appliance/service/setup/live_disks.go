package setup

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/export"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
)

// volumeScanLimit bounds the time for which a slow volume delays the backups and restores of the others.
const volumeScanLimit = 30 * time.Second

// LiveDisk is an image of the cluster. Its ID is 0 if only a LUN tells of it.
type LiveDisk struct {
	Image
	VolumeID, Volume string
	Mapped           bool
}

// Name returns VOLUME/PATH.
func (d *LiveDisk) Name() string { return d.Volume + "/" + d.Path }

// LiveDisks lists the images of all volumes with their identities. Of the volumes in unread, it may lack images that
// are not mapped, or their identities. It asks the coordinator once for each image that is not mapped.
func (svc *Service) LiveDisks(ctx context.Context) (all []LiveDisk, unread []string, _ error) {
	targets, err := svc.deps.DB.Targets(ctx)
	if err != nil {
		return nil, nil, operation.APIError(err)
	}
	return svc.scanVolumes(ctx, targets)
}

func (svc *Service) scanVolumes(ctx context.Context, targets []records.Target) (all []LiveDisk, unread []string, _ error) {
	for _, v := range svc.deps.Volumes.All() {
		var files []protocol.Stat
		limited, cancel := context.WithTimeout(ctx, volumeScanLimit)
		err := svc.deps.Volumes.With(v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) (err error) {
			files, err = att.IO.List(limited)
			return err
		})
		mapped := mappedOn(targets, v.ID)
		read := func(path string) (records.DiskID, error) { return svc.storedIdentity(limited, v.Name(), path, false) }
		found, readErr := describeImages(files, mapped, imageChoice{read: read, partial: true})
		cancel()
		if cmp.Or(err, readErr) != nil {
			unread = append(unread, v.Name())
		}
		for _, im := range found {
			all = append(all, LiveDisk{Image: im, VolumeID: v.ID, Volume: v.Name(), Mapped: mapped[im.Path].NAA != ""})
		}
	}
	return all, unread, ctx.Err()
}

// mappedOn returns the identities of a volume's mapped images, by their paths.
func mappedOn(targets []records.Target, volumeID string) map[string]records.DiskID {
	mapped := map[string]records.DiskID{}
	for i := range targets {
		for _, l := range targets[i].LUNs {
			if l.VolumeID == volumeID {
				mapped[l.Path] = l.DiskID()
			}
		}
	}
	return mapped
}

// AddDeparted adds to a volume's description those of the missing disks, given by their NAAs, that are or may be on
// another volume now. describe returns the entry for an image with the identity of such a disk.
func (svc *Service) AddDeparted(
	ctx context.Context, d *Description, volumeID string, missing map[string]bool, parts Parts,
	describe func(*LiveDisk) DepartedDisk,
) error {
	if d.Searched = true; len(missing) == 0 {
		return nil
	}
	var targets []records.Target
	err := d.locate(volumeID, missing, describe, func() (_ []LiveDisk, _ []string, err error) {
		if targets, err = svc.deps.DB.Targets(ctx); err != nil {
			return nil, nil, operation.APIError(err)
		}
		return svc.scanVolumes(ctx, targets)
	})
	if err != nil {
		return err
	}
	departed := map[string]bool{}
	for _, disk := range d.Departed {
		departed[disk.NAA] = true
	}
	for i := range targets {
		var luns []LUN
		for _, l := range targets[i].LUNs {
			if departed[l.NAA] {
				luns = append(luns, LUN{l.Number, l.NAA})
			}
		}
		if len(luns) > 0 && !export.IsAttachment(targets[i].Name) {
			d.DepartedTargets = append(d.DepartedTargets, svc.describeTarget(&targets[i], luns, parts))
		}
	}
	return nil
}

// locate sets Departed, Unlocated, Unread and PartlyRead. A scan misses an image that is renamed or moved meanwhile,
// and a disk that counts as deleted is never searched for again. So a disk counts as deleted only if two scans miss it.
func (d *Description) locate(
	volumeID string, missing map[string]bool, describe func(*LiveDisk) DepartedDisk,
	scan func() (live []LiveDisk, unread []string, _ error),
) error {
	const scans = 2
	wanted, listed := maps.Clone(missing), map[string]bool{}
	for i := 0; i < scans && len(wanted) > 0; i++ {
		live, unread, err := scan()
		if err != nil {
			return err
		}
		d.Departed = append(d.Departed, takeFound(live, volumeID, wanted, describe)...)
		d.Unread = slices.Compact(slices.Sorted(slices.Values(append(d.Unread, unread...))))
		for at := range live {
			if live[at].ID != 0 {
				listed[live[at].Volume] = true
			}
		}
	}
	if len(d.Unread) > 0 {
		d.Unlocated = slices.Sorted(maps.Keys(wanted))
		d.PartlyRead = slices.DeleteFunc(slices.Clone(d.Unread), func(volume string) bool { return !listed[volume] })
	}
	return nil
}

// takeFound removes the live disks from wanted, and returns those that are on other volumes. Of several images with
// one identity it prefers one whose move is proven.
func takeFound(
	live []LiveDisk, volumeID string, wanted map[string]bool, describe func(*LiveDisk) DepartedDisk,
) (found []DepartedDisk) {
	for i := range live {
		if live[i].VolumeID == volumeID {
			delete(wanted, live[i].NAA)
		}
	}
	index := map[string]int{}
	for i := range live {
		disk := &live[i]
		if at, seen := index[disk.NAA]; seen && found[at].Unproven {
			if other := describe(disk); !other.Unproven || disk.Mapped {
				found[at] = other
			}
		} else if wanted[disk.NAA] {
			delete(wanted, disk.NAA)
			index[disk.NAA] = len(found)
			found = append(found, describe(disk))
		}
	}
	return found
}

// Absent returns the NAAs of the departed and the unlocated disks.
func (d *Description) Absent() map[string]bool {
	naas := map[string]bool{}
	for _, disk := range d.Departed {
		naas[disk.NAA] = true
	}
	for _, naa := range d.Unlocated {
		naas[naa] = true
	}
	return naas
}

// WasOffline reports whether the search for absent disks got no answer from a volume.
func (d *Description) WasOffline(volume string) bool {
	return slices.Contains(d.Unread, volume) && !slices.Contains(d.PartlyRead, volume)
}

// MapDeparted gives the image at path the LUNs of a departed disk.
func (d *Description) MapDeparted(naa, path string) {
	for _, t := range d.DepartedTargets {
		for _, l := range t.LUNs {
			if l.Path != naa {
				continue
			}
			at := slices.IndexFunc(d.Targets, func(own Target) bool { return own.Name == t.Name })
			if at < 0 {
				at, d.Targets = len(d.Targets), append(d.Targets, t)
				d.Targets[at].LUNs = nil
			}
			d.Targets[at].LUNs = append(d.Targets[at].LUNs, LUN{l.Number, path})
		}
	}
}

// Unmap takes the LUNs of an image out of the description.
func (d *Description) Unmap(path string) {
	for i := range d.Targets {
		t := &d.Targets[i]
		t.LUNs = slices.DeleteFunc(t.LUNs, func(l LUN) bool { return l.Path == path })
	}
}
