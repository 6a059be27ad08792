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
	r *volumeRestore
}

func (r *volumeRestore) newMovedDisks(ctx context.Context, index *archive.DiskIndex) (*movedDisks, error) {
	live, err := r.svc.readLiveDisks(ctx)
	if err != nil {
		return nil, err
	}
	m := &movedDisks{r: r}
	m.store, m.live, m.index = r.store, live, index
	m.warnOfGaps(r.point.Survey.Unread)
	return m, nil
}

// follows reports whether the restore is to bring the newest data, and not that of a chosen time.
func (m *movedDisks) follows() bool {
	if asOfPoint := m.r.order.AsOfPoint; asOfPoint != nil {
		return !*asOfPoint
	}
	return m.r.point.Newest
}

// addDeparted adds the disks that had left the volume before the point, and have a copy in its folder.
func (m *movedDisks) addDeparted(
	ctx context.Context, copies map[string]*archive.Copy, described map[string]setup.Image,
) {
	returned := map[string]bool{} // in a point that is later than the setup
	for _, c := range copies {
		returned[m.index.DiskOf(c).NAA] = true
	}
	absent := slices.Clone(m.r.setup.Departed)
	for _, naa := range m.r.setup.Unlocated {
		absent = append(absent, setup.DepartedDisk{NAA: naa})
	}
	for _, d := range absent {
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
		if d.Now == "" {
			copies[at], described[at] = c, setup.Image{NAA: then.NAA, Serial: then.Serial, Thick: then.Thick}
			m.warn("%s was deleted, or had moved to a volume that the backup could not read; it is restored from %s",
				m.r.volumeName()+"/"+at, originOf(c))
			continue
		}
		copies[at], described[at] = c, setup.Image{NAA: d.NAA, Serial: d.Serial, Thick: then.Thick}
		m.r.setup.MapDeparted(d.NAA, at)
		fate := "had moved"
		if d.Unproven {
			fate = "was deleted, or had moved"
		}
		m.warn("%s %s to %s, and is restored here from %s: no later copy was found that a restore of its new "+
			"volume would include", m.r.volumeName()+"/"+at, fate, d.Now, originOf(c))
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
			m.warn("%s is restored from %s, where the disk has a newer copy as %s",
				m.r.volumeName()+"/"+at, originOf(c), nameOf(c))
		}
	}
	return nil
}

// choose returns the copy from which the image at a path is restored, or nil if it is left to another place.
func (m *movedDisks) choose(ctx context.Context, at string, own *archive.Copy, left *setup.DepartedDisk) *archive.Copy {
	disk := m.index.DiskOf(own)
	newest, doubtful := m.successor(ctx, own, m.otherCopies(own))
	moved := left != nil && !left.Unproven
	holder := m.holderOf(disk.NAA, own, moved)
	skip := func(conflict bool, format string, args ...any) *archive.Copy {
		m.r.result.Elsewhere = append(m.r.result.Elsewhere, api.ImageElsewhere{
			Image: m.r.volumeName() + "/" + at, Reason: fmt.Sprintf(format, args...), Conflict: conflict})
		return nil
	}
	switch wantsNewest := m.follows() || left != nil; {
	case holder != nil && holder.ID != 0 && (moved || newest != own && m.follows()):
		return skip(false, "the disk has moved, and is in the cluster as %s", holder.Name())
	case doubtful != nil && wantsNewest && holder == nil:
		return skip(true, "%s has a later copy with its identity as %s, but the backups show no move: restore "+
			"volume %s if the disk has moved; if that copy is from a test restore, use --point %s",
			originOf(doubtful), nameOf(doubtful), doubtful.Volume, own.Point)
	case newest != own && wantsNewest && m.index.Damaged(newest):
		return skip(true, "its newest copy, %s of %s, is known to be damaged; to restore this older copy: %s",
			nameOf(newest), originOf(newest), restoreCommand(own))
	case newest != own && wantsNewest && disksIn(m.folderSetup(ctx, newest), m.index, newest.VolumeID())[disk.NAA]:
		return skip(false, "the disk has moved, and %s has a newer copy as %s; restore volume %s to recover it",
			originOf(newest), nameOf(newest), newest.Volume)
	case holder != nil:
		return skip(true, "the disk is in the cluster as %s; to restore this copy to that image: %s --as %s",
			holder.Name(), restoreCommand(own), terminal.ShellWord(holder.Name()))
	case newest == own && left != nil && left.BackedUpTo != "":
		return skip(true, "the disk has moved to %s, which may have a newer copy at %s; restore it from there, or "+
			"restore this copy: %s", left.Now, left.BackedUpTo, restoreCommand(own))
	case doubtful != nil:
		m.warn("%s is restored as of %s, although %s has a later copy with its identity",
			at, originOf(own), originOf(doubtful))
		return own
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

// otherCopies returns the newest copy of own's disk in the folder of each other volume. Folders of one name are for
// the user to choose from.
func (m *movedDisks) otherCopies(own *archive.Copy) []*archive.Copy {
	return m.index.Newest(m.index.DiskOf(own), "", func(c *archive.Copy) bool {
		skipped := c.Volume != own.Volume && m.r.order.SkipDamaged && m.index.Damaged(c)
		if skipped && c.Taken.After(own.Taken) {
			m.warn("%s has a later copy of %s, which is not used: it is damaged", originOf(c), nameOf(own))
		}
		return c.Volume != own.Volume && !skipped
	})
}

// restoreCommand returns the command that restores just that copy, with its identity.
func restoreCommand(c *archive.Copy) string {
	return "lunarctl backup restore " + inFolder(c) + " --point " + c.Point + " --in-place --from DESTINATION"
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
