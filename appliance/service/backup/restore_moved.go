package backup

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/setup"
)

// movedDisks decides, for the restore of a volume, about the disks that have been on other volumes too. Each is
// restored with the folder that has its newest copy, so the order of the volumes does not matter.
type movedDisks struct {
	diskSearch
	r      *volumeRestore
	claims map[string]map[string]bool // by folder, the NAAs of the disks that its restore brings
}

func (r *volumeRestore) newMovedDisks(ctx context.Context) (*movedDisks, error) {
	live, err := r.svc.readLiveDisks(ctx)
	if err != nil {
		return nil, err
	}
	m := &movedDisks{r: r, claims: map[string]map[string]bool{}}
	m.store, m.live, m.index = r.store, live, r.point.Survey.Disks(ctx, readIdentities)
	m.warnOfGaps(r.point.Survey.Unread)
	return m, nil
}

// follows reports whether the restore is to bring the newest data, and not that of a chosen time.
func (m *movedDisks) follows() bool { return m.r.point.Newest && !m.r.order.AsOfPoint }

// addDeparted adds the disks that had left the volume before the point, and have a copy in its folder.
func (m *movedDisks) addDeparted(
	ctx context.Context, copies map[string]*archive.Copy, described map[string]setup.Image,
) {
	returned := map[string]bool{} // in a point that is later than the setup
	for _, c := range copies {
		returned[m.index.DiskOf(c).NAA] = true
	}
	for _, d := range m.r.setup.Departed {
		own := m.index.Newest(archive.Disk{NAA: d.NAA}, "", m.r.point.Reaches)
		if len(own) == 0 || returned[d.NAA] {
			continue
		}
		at := own[0].Path
		if suffix := path.Ext(at); copies[at] != nil || slices.ContainsFunc(m.r.setup.Images, hasPath(at)) {
			at = strings.TrimSuffix(at, suffix) + "-" + d.NAA[len(d.NAA)-8:] + suffix
		}
		c := m.choose(ctx, at, own[0], &d)
		if c == nil {
			continue
		}
		then, _ := m.r.imageAt(ctx, own[0]) // without its setup the image comes back thin
		copies[at], described[at] = c, setup.Image{NAA: d.NAA, Serial: d.Serial, Thick: then.Thick}
		m.r.setup.MapDeparted(d.NAA, at)
		m.warn("%s had moved to %s, and is restored here from %s: no later copy that its new volume would restore "+
			"was found", m.r.volumeName()+"/"+at, d.Now, originOf(c))
	}
}

func hasPath(at string) func(setup.Image) bool {
	return func(im setup.Image) bool { return im.Path == at }
}

// followOwn takes out the point's images that are not to be restored here, and gives the others their newest copies.
func (m *movedDisks) followOwn(
	ctx context.Context, paths []string, copies map[string]*archive.Copy, described map[string]setup.Image,
) error {
	for _, at := range paths {
		own, im := copies[at], described[at]
		if naa := m.index.DiskOf(own).NAA; naa == "" || im.NAA != "" && im.NAA != naa {
			continue
		}
		switch c := m.choose(ctx, at, own, nil); c {
		case own:
		case nil:
			delete(copies, at)
			m.r.setup.Unmap(at)
		default:
			if _, err := m.r.identify(ctx, &im, own); err != nil {
				return err
			}
			im.ID, im.IdentityUnread = 0, false // these tell of the folder's own copies
			copies[at], described[at] = c, im
			m.warn("%s comes from %s, where the disk has a newer copy as %s",
				m.r.volumeName()+"/"+at, originOf(c), nameOf(c))
		}
	}
	return nil
}

// choose returns the copy from which the image at a path is restored, or nil if it is left to another place.
func (m *movedDisks) choose(ctx context.Context, at string, own *archive.Copy, left *setup.DepartedDisk) *archive.Copy {
	disk := m.index.DiskOf(own)
	newest := m.successor(own, m.index.Newest(disk, "", func(c *archive.Copy) bool {
		// Folders of one name are for the user to choose from.
		return c.Volume != own.Volume && (!m.r.order.SkipDamaged || !m.index.Damaged(c))
	}))
	holder := m.holderOf(disk.NAA, own, left != nil)
	skip := func(conflict bool, format string, args ...any) *archive.Copy {
		m.r.result.Elsewhere = append(m.r.result.Elsewhere, api.ImageElsewhere{
			Image: m.r.volumeName() + "/" + at, Reason: fmt.Sprintf(format, args...), Conflict: conflict})
		return nil
	}
	switch {
	case holder != nil && holder.ID != 0 && (left != nil || newest != own && m.follows()):
		return skip(false, "the disk has moved, and is in the cluster as %s", holder.Name())
	case newest != own && (m.follows() || left != nil) && m.isClaimed(ctx, newest, disk.NAA):
		return skip(false, "the disk has moved, and %s has a newer copy as %s; restore volume %s for it",
			originOf(newest), nameOf(newest), newest.Volume)
	case holder != nil:
		return skip(true, "the disk is in the cluster as %s; to give that image this copy: lunarctl backup restore %s "+
			"--point %s --in-place --from DESTINATION", holder.Name(),
			terminal.ShellWord(own.Folder()+"/"+own.Path), own.Point)
	case newest == own && left != nil && left.BackedUpTo != "":
		return skip(false, "the disk has moved to %s, which is backed up to %s; restore it from there, or for the "+
			"older copy here: lunarctl backup restore %s --point %s --in-place --from DESTINATION",
			left.Now, left.BackedUpTo, terminal.ShellWord(own.Folder()+"/"+own.Path), own.Point)
	case newest == own:
		return own
	case !m.follows():
		m.warn("%s is restored as of %s, although %s has a newer copy of the disk", at, originOf(own), originOf(newest))
		return own
	}
	_, refusal := m.r.svc.checkPlain(ctx, m.store, m.r.order.From, m.r.order.EnvFile, newest.Folder())
	if refusal != nil {
		return skip(true, "%s has a newer copy of the disk, but %s", originOf(newest), refusal.Message)
	}
	return newest
}

// holderOf returns the image on a third volume that is the disk now, or nil. An image that is not mapped may be
// from a trial restore, so it counts only if the disk is known to have moved. A restore beside the original is
// left to the plan of the setup, which refuses it.
func (m *movedDisks) holderOf(naa string, own *archive.Copy, moved bool) *setup.LiveDisk {
	for _, d := range m.live.byNAA[naa] {
		switch {
		case d.Volume == m.r.volumeName():
		case d.Mapped && moved:
			return d
		case d.VolumeID == own.VolumeID() || d.Volume == own.Volume:
		case d.Mapped || moved:
			return d
		default:
			m.warn("%s has the identity of %s too, and may have newer data", d.Name(), nameOf(own))
		}
	}
	return nil
}

// isClaimed reports whether the restore of a copy's folder brings the disk.
func (m *movedDisks) isClaimed(ctx context.Context, c *archive.Copy, naa string) bool {
	claims, known := m.claims[c.Folder()]
	if !known {
		claims = map[string]bool{}
		m.claims[c.Folder()] = claims
		data, _ := c.FolderSetup(ctx) // without it, this restore brings the disk
		if d, err := setup.Decode(data); err == nil {
			for _, im := range d.Images {
				claims[im.NAA] = true
				if im.IdentityUnread {
					disk, _ := m.index.DiskOfLive(c.VolumeID(), im.ID, "")
					claims[disk.NAA] = true
				}
			}
			for _, left := range d.Departed {
				claims[left.NAA] = true
			}
		}
	}
	return claims[naa]
}
