package points

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/setup"
	"lunar/datapath/protocol"
)

// pointClones makes images from a point, for a promotion or a test.
type pointClones struct {
	*groupVolume
	point   *wholePoint
	folder  string // comes before the paths of the point
	purpose string // see cloneMark

	made map[string]bool // by key: the images that an earlier call has made
	left lastRelease     // zero for a test

	incomplete []string // the paths of the images that were still joining
}

func (g *groupVolume) newClones(ctx context.Context, p roles.Point, folder, purpose string) (*pointClones, error) {
	point, err := g.readAccepted(ctx, g.newSnapshotIndex(), p.Stored, p.Unverified)
	if err != nil {
		return nil, err
	}
	c := &pointClones{groupVolume: g, point: point, folder: folder, purpose: purpose, made: map[string]bool{}}
	c.incomplete = point.dropIncomplete()
	if err := g.checkFits(&point.pointManifest); err != nil {
		return nil, err
	}
	for i := range point.Images {
		if err := c.checkFree(ctx, &point.Images[i]); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func (c *pointClones) placeOf(e *pointEntry) string { return path.Join(c.folder, e.path()) }

// checkFree refuses anything at an image's path but its clone for this purpose.
func (c *pointClones) checkFree(ctx context.Context, im *pointImage) error {
	at := c.placeOf(&im.pointEntry)
	f, err := c.io.File(ctx, at)
	var mark cloneMark
	if err == nil && f.Mode&unix.S_IFMT == unix.S_IFREG {
		mark, err = readMark(ctx, c.io, at, f.ID)
	}
	switch {
	case isAbsent(err):
		return nil
	case errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP):
		return api.Errorf(api.Exists, "a file or link has the same name as a parent folder of %s", c.imageName(at)).
			WithHint("a replica does not overwrite files: rename or delete the file")
	case err != nil:
		return err
	case mark != cloneMark{c.ID, im.Key, c.purpose}:
		return api.Errorf(api.Exists, "%s already exists", c.imageName(at)).
			WithHint("a replica does not overwrite files: rename or delete the file")
	}
	c.made[im.Key] = true
	return nil
}

// makeAll makes the images that are missing.
func (c *pointClones) makeAll(ctx context.Context) error {
	if c.folder != "" {
		if err := c.makeFolder(ctx, path.Clean(c.folder), pointEntry{Mode: 0o755}); err != nil {
			return err
		}
	}
	for _, f := range c.point.Folders {
		if err := c.makeFolder(ctx, c.placeOf(&f), f); err != nil {
			return err
		}
	}
	for i := range c.point.Images {
		im := &c.point.Images[i]
		if c.made[im.Key] {
			continue
		}
		name := c.io.Rename
		if bytes.Equal(c.left.Images[im.Key], im.Path) {
			name = c.resume
		}
		tmp := c.newTmp()
		err := c.stage(ctx, im, c.point.files[i], tmp)
		if err == nil {
			err = name(ctx, tmp, c.placeOf(&im.pointEntry))
		}
		if err != nil {
			_ = c.io.Delete(context.WithoutCancel(ctx), tmp) // or removeOldTmp does
			return fmt.Errorf("make %s: %w", c.imageName(c.placeOf(&im.pointEntry)), err)
		}
	}
	return nil
}

// stage makes a clone at tmp, with all that it must have before it gets its name.
func (c *pointClones) stage(ctx context.Context, im *pointImage, from protocol.Snapshot, tmp string) error {
	if err := c.io.CloneSnapshot(ctx, volumes.NameToRead(from.Name, from.Unverified), from.Path, tmp); err != nil {
		return err
	}
	f, err := c.io.File(ctx, tmp)
	if err != nil {
		return err
	}
	if f.Mode&permissions != im.Mode || f.UID != im.UID || f.GID != im.GID {
		change := protocol.FileChange{Mode: &im.Mode, UID: &im.UID, GID: &im.GID}
		if err := c.io.ChangeFile(ctx, tmp, f.ID, change); err != nil {
			return err
		}
	}
	if !im.Thick {
		images.MarkThin(ctx, c.att, tmp)
	}
	return writeMark(ctx, c.io, tmp, f.ID, cloneMark{c.ID, im.Key, c.purpose})
}

// canBeMapped reports whether a LUN can have the image.
func (c *pointClones) canBeMapped(im *pointImage) bool {
	return im.Size > 0 && im.Size%int64(min(c.sectorSize(), c.point.Setup.SectorSize)) == 0 && utf8.Valid(im.Path)
}

// promotedSetup returns the point's setup with the paths of this site. It leaves out what would keep the other
// disks from their hosts: a LUN that cannot be served, and an identity that a mapped image has taken over.
func (c *pointClones) promotedSetup() (d *setup.Description, warnings []string) {
	saved, byKey := c.point.Setup, c.point.indexByKey()
	imageOf := func(key string) *pointImage { return &c.point.Images[byKey[key]] }
	d = &setup.Description{SectorSize: saved.SectorSize, Forwards: map[string][]records.FormerVolume{}}
	for key, former := range saved.Forwards {
		if _, ok := byKey[key]; ok {
			d.Forwards[c.placeOf(&imageOf(key).pointEntry)] = former
		}
	}
	mapped, inUse := map[string]bool{}, map[string]bool{}
	for _, t := range saved.Targets {
		var luns []setup.LUN
		for _, l := range t.LUNs {
			im := imageOf(l.Path)
			if at := c.placeOf(&im.pointEntry); c.canBeMapped(im) {
				mapped[l.Path], luns = true, append(luns, setup.LUN{Number: l.Number, Path: at})
			} else {
				warnings = append(warnings, fmt.Sprintf(
					"LUN %d of %s is skipped: the size of %s is not a multiple of the sector size",
					l.Number, t.Name, c.imageName(at)))
			}
		}
		t.Reused = slices.Concat(t.Reused, c.formerIdentities(t.LUNs))
		t.LUNs = luns
		d.Targets = append(d.Targets, t)
	}
	for _, im := range saved.Images {
		if mapped[im.Path] {
			inUse["naa "+im.NAA], inUse["serial "+im.Serial] = true, true
		}
	}
	for _, im := range saved.Images {
		if mapped[im.Path] || !inUse["naa "+im.NAA] && !inUse["serial "+im.Serial] {
			if c.NewIdentity && im.NAA != "" { // derived, so that a promotion that is repeated chooses the same
				id := records.DeriveDiskID(c.purpose + " " + im.NAA)
				im.NAA, im.Serial = id.NAA, id.Serial
			}
			im.Path = c.placeOf(&imageOf(im.Path).pointEntry)
			d.Images = append(d.Images, im)
		}
	}
	return d, warnings
}

// formerIdentities returns the numbers of a point's LUNs with the identities that their images have in the point, and
// had when they last left this site. A failover with new identities leaves each image its number.
func (c *pointClones) formerIdentities(luns []setup.LUN) (former []records.UsedNumber) {
	inPoint := identitiesByKey(c.point.Setup)
	for _, l := range luns {
		former = append(former, records.UsedNumber{Number: l.Number, NAA: inPoint[l.Path]},
			records.UsedNumber{Number: l.Number, NAA: c.left.Identities[l.Path]})
	}
	return former
}

// identitiesByKey returns the NAAs in a point's setup.
func identitiesByKey(d *setup.Description) map[string]string {
	all := map[string]string{}
	for _, im := range d.Images {
		all[im.Path] = im.NAA
	}
	return all
}

// guardTargets keeps the other site out of this site's own targets. One that has other LUNs keeps its secrets.
// It gets the point's LUNs only if it has had the replica's before, or if replicas have brought all the others.
func (c *pointClones) guardTargets(ctx context.Context, d *setup.Description) error {
	own := imagePaths{}
	for i := range c.point.Images {
		own[c.placeOf(&c.point.Images[i].pointEntry)] = true
	}
	all, err := c.deps.DB.Targets(ctx)
	for i := range all {
		t, others := &all[i], slices.DeleteFunc(all[i].LUNs, c.mapsOneOf(own))
		at := slices.IndexFunc(d.Targets, func(wanted setup.Target) bool { return wanted.Name == t.Name })
		if at < 0 || len(others) == 0 {
			continue
		}
		if chap := d.Targets[at].CHAP; chap != nil {
			chap.Secret, chap.MutualSecret = "", ""
		}
		if slices.Contains(c.left.Targets, t.Name) {
			continue
		}
		for _, l := range others {
			if err := c.checkPromoted(ctx, t.Name, l); err != nil {
				return err
			}
		}
	}
	return err
}

// checkPromoted refuses a LUN whose image no replica has made.
func (c *pointClones) checkPromoted(ctx context.Context, target string, l records.LUN) error {
	name := c.deps.Volumes.NameOf(l.VolumeID)
	return c.deps.Volumes.With(name, func(_ *volumes.Volume, att *volumes.Attachment) error {
		if mark, err := readMark(ctx, att.IO, l.Path, 0); err == nil && mark.replica != "" {
			return nil
		}
		return api.Errorf(api.Exists, "this site has its own target %s, whose hosts would gain access to the disks",
			target).
			WithHint("move its disks to a target with a different name: lunarctl target unmap %s %d", target, l.Number)
	})
}

// planPromotion checks paths, identities and targets.
func (g *groupVolume) planPromotion(
	ctx context.Context, p roles.Point, term string,
) (*pointClones, *setup.Plan, error) {
	c, err := g.newClones(ctx, p, g.Folder, term)
	if err != nil {
		return nil, nil, err
	}
	g.unseal(c.point.storedPoint)
	if err := g.readFile(ctx, g.own(leftFile), &c.left); err != nil && !isLost(err) {
		return nil, nil, err
	}
	d, warnings := c.promotedSetup()
	if err := c.guardTargets(ctx, d); err != nil {
		return nil, nil, err
	}
	if d.Limits, err = c.promotedLimits(ctx); err != nil {
		return nil, nil, err
	}
	plan, err := g.deps.Setups.Plan(ctx, g.VolumeID, d, setupParts&^setup.ReuseNumbers|setup.Renumber)
	if err != nil {
		return nil, nil, err
	}
	plan.Warnings = slices.Concat(c.point.farWarnings(), plan.Warnings, warnings)
	if slices.ContainsFunc(c.point.files, func(f protocol.Snapshot) bool { return f.Unverified }) {
		plan.Warnings = append(plan.Warnings, "point "+p.Name()+" is unverified: check the guests' data")
	}
	for _, at := range c.incomplete {
		plan.Warnings = append(plan.Warnings, g.imageName(g.pathOf(at))+" is left out: its first copy is incomplete")
	}
	for _, t := range plan.Targets {
		if t.Closed {
			plan.Warnings = append(plan.Warnings, "target "+t.Name+" lacks its CHAP secret, so no host can log in")
		}
	}
	if slices.ContainsFunc(c.point.Images, func(im pointImage) bool { return im.Thick }) {
		plan.Warnings = append(plan.Warnings, "images that were thick have no space reserved at this site")
	}
	return c, plan, nil
}

// CheckPromote implements roles.Volume.
func (r *Replica) CheckPromote(ctx context.Context, p roles.Point) error {
	return r.onVolume(func(g *groupVolume) error {
		_, _, err := g.planPromotion(ctx, p, "none")
		return err
	})
}

// Promote implements roles.Volume.
func (r *Replica) Promote(ctx context.Context, p roles.Point, term string) error {
	return r.onVolume(func(g *groupVolume) error {
		if err := checkStored(term); err != nil {
			return err
		}
		done := g.own(promotedFolder, term)
		if late, err := g.exists(ctx, done); late || err != nil {
			return err
		}
		c, plan, err := g.planPromotion(ctx, p, term)
		if err != nil {
			return err
		}
		if err := c.makeAll(ctx); err != nil {
			return err
		}
		// A disk that has been here must not find the SCSI reservations of that time.
		if err := g.deps.DB.SweepReservations(ctx); err != nil {
			return err
		}
		if err := g.deps.Setups.Apply(ctx, plan); err != nil {
			return err
		}
		plan.Warnings = append(plan.Warnings, c.queueTasks(ctx)...)
		for _, w := range plan.Warnings {
			g.recordWarning(ctx, w)
		}
		if len(plan.Warnings) > 0 {
			_ = g.writeFile(ctx, done+warningsSuffix, plan.Warnings) // the log has them too
		}
		if err := g.io.Create(ctx, done, protocol.CreateOptions{}); !errors.Is(err, fs.ErrExist) {
			return err
		}
		return nil
	})
}

// warningsSuffix names the file with a promotion's warnings, after its term.
const warningsSuffix = ".warnings"

// PromotionWarnings returns what the promotion that began a term has left out, as far as that can be read.
func (r *Replica) PromotionWarnings(ctx context.Context, term string) (warnings []string) {
	_ = r.onVolume(func(g *groupVolume) error {
		return g.readFile(ctx, g.own(promotedFolder, term+warningsSuffix), &warnings)
	})
	return warnings
}
