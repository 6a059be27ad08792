package archive

import (
	"context"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

// newestPoint returns the newest complete point whose name or date starts with given, and that fits. A
// volume's name has several folders after it was restored in another cluster.
func newestPoint(all []*Catalog, given string, fits func(*Point) bool) (in *Catalog, newest *Point) {
	matches := PointMatcher(given)
	for _, c := range all {
		for _, p := range slices.Backward(c.Points) {
			if p.Pending || !matches(p.Name) || !fits(p) {
				continue
			}
			if newest == nil || p.Taken.After(newest.Taken) {
				in, newest = c, p
			}
			break
		}
	}
	return in, newest
}

func errNoVolume(volume string) error {
	return api.Errorf(api.NotFound, "the destination has no restore point of volume %s", volume).
		WithHint("Lunar searches the destination's folders named VOLUME-ID; `lunarctl backup points` lists their " +
			"restore points")
}

func (c *Catalog) copyOf(s destination.Store, p *Point, i int) *Copy {
	im := p.Images[i]
	ambiguous := slices.ContainsFunc(p.Images[i+1:], func(other Image) bool { return other.Path == im.Path })
	return &Copy{Image: im, Volume: c.Volume, Point: p.Name, Taken: p.Taken,
		catalog: c, store: s, ambiguous: ambiguous}
}

func (c *Copy) checkUnambiguous() error {
	if !c.ambiguous {
		return nil
	}
	return api.Errorf(api.Invalid, "point %s has several images named %s", c.Point, c.Path).
		WithHint("`lunarctl backup points` lists their files, which qemu-img restores")
}

// Folder returns the copy's folder at the destination.
func (c *Copy) Folder() string { return c.catalog.folder }

// Setup returns the setup of the copy's point, or nil if that never had one.
func (c *Copy) Setup(ctx context.Context) ([]byte, error) {
	p := c.catalog.Points[slices.IndexFunc(c.catalog.Points, func(p *Point) bool { return p.Name == c.Point })]
	setup, err := c.catalog.readSetup(ctx, c.store, p)
	return setup, c.catalog.rememberSetup(ctx, c.store, p, err)
}

// VolumePoint is a volume as it was at a restore point, ready to be read. The point may have only some of its
// images: the others are in earlier points, of any series.
type VolumePoint struct {
	Volume, Folder, Name string
	Taken                time.Time
	OtherFolders         []string // with points of a volume of that name
	KeepMarks            bool     // Recheck changes nothing at the destination; set by the caller
	Newest               bool     // its folder has no later point
	Survey               *Survey  // of its destination

	catalog *Catalog
	store   destination.Store
	points  []*Point        // this one, and then the earlier ones
	reached map[string]bool // the names of those
	dead    map[string]bool

	failedRechecks map[string]error // by file, so that one which many copies share is read once
}

// choosePoint returns the newest point of one folder whose name or date starts with given. A folder of the
// name may be anybody's, so of several with such a point only that of the volume with ownID is taken.
func choosePoint(all []*Catalog, volume, ownID, given string) (*Catalog, *Point, error) {
	var fitting, own []*Catalog
	var choices []string
	anyPoint := func(*Point) bool { return true }
	for _, c := range all {
		if _, p := newestPoint([]*Catalog{c}, given, anyPoint); p != nil {
			fitting, choices = append(fitting, c), append(choices, c.folder+" has "+p.Name)
			if ownID != "" && strings.HasSuffix(c.folder, "-"+ownID) {
				own = append(own, c)
			}
		}
	}
	switch {
	case len(all) == 0:
		return nil, nil, errNoVolume(volume)
	case len(fitting) == 0:
		return nil, nil, api.Errorf(api.NotFound, "the destination has no %s of volume %s",
			strings.TrimSpace("restore point "+given), volume).
			WithHint("`lunarctl backup points --from DESTINATION` lists the restore points; their times are in UTC")
	case len(own) == 1:
		fitting = own
	case len(fitting) > 1:
		return nil, nil, api.Errorf(api.Refused, "several folders have points of a volume named %s: %s",
			volume, strings.Join(choices, ", ")).WithHint("specify the folder instead of the volume")
	}
	c, p := newestPoint(fitting, given, anyPoint)
	return c, p, nil
}

// WithVolumePoint calls use with the newest point whose name or date starts with point. ownID is that of the
// cluster's volume of the name, or "". It repeats a call that a concurrent Prune has made fail, with the same point.
func WithVolumePoint(
	ctx context.Context, s destination.Store, volume, ownID, point string, use func(*VolumePoint) error,
) error {
	return WithSurvey(ctx, s, volume, func(sv *Survey) error {
		if err := sv.missing(); err != nil {
			return err
		}
		all := sv.named
		c, p, err := choosePoint(all, volume, ownID, point)
		if err != nil {
			return err
		}
		point = p.Name
		v := &VolumePoint{Volume: c.Volume, Folder: c.folder, Name: p.Name, Taken: p.Taken,
			catalog: c, store: s, dead: c.deadFiles(), failedRechecks: map[string]error{}}
		v.Survey, v.reached = sv, map[string]bool{}
		later := c.Points[slices.Index(c.Points, p)+1:]
		v.Newest = !slices.ContainsFunc(later, func(p *Point) bool { return !p.Pending })
		for _, earlier := range slices.Backward(c.Points[:slices.Index(c.Points, p)+1]) {
			if !earlier.Pending {
				v.points, v.reached[earlier.Name] = append(v.points, earlier), true
			}
		}
		for _, other := range all {
			if other != c && len(other.Points) > 0 {
				v.OtherFolders = append(v.OtherFolders, other.folder)
			}
		}
		return use(v)
	})
}

// SetupPoints returns the points up to this one that were written with a setup, the newest first.
func (v *VolumePoint) SetupPoints() (names []string) {
	for _, p := range v.points {
		if v.catalog.hasSetup(p) {
			names = append(names, p.Name)
		}
	}
	return names
}

// ImageCount returns the number of the point's own images.
func (v *VolumePoint) ImageCount() int { return len(v.points[0].Images) }

// Reaches reports whether a copy is in this point, or in an earlier one of its folder.
func (v *VolumePoint) Reaches(c *Copy) bool { return c.catalog == v.catalog && v.reached[c.Point] }

// LastWithImages returns the newest point up to this one that has an image, or "".
func (v *VolumePoint) LastWithImages() string {
	if i := slices.IndexFunc(v.points, func(p *Point) bool { return len(p.Images) > 0 }); i >= 0 {
		return v.points[i].Name
	}
	return ""
}

// indexOf returns the place of a point in v.points, or their number.
func (v *VolumePoint) indexOf(point string) int {
	if i := slices.IndexFunc(v.points, func(p *Point) bool { return p.Name == point }); i >= 0 {
		return i
	}
	return len(v.points)
}

// Setup returns the setup of this or an earlier point, or nil if that never had one.
func (v *VolumePoint) Setup(ctx context.Context, point string) ([]byte, error) {
	p := v.points[v.indexOf(point)]
	setup, err := v.catalog.readSetup(ctx, v.store, p)
	if destination.Inconclusive(err) && ctx.Err() == nil {
		file := v.store.StoredName(v.catalog.pathOf(setupFileOf(p.Name)))
		return nil, adviseMoving(file, err, hintOf(err), moveAwayToRestore)
	}
	return setup, v.catalog.rememberSetup(ctx, v.store, p, err)
}

// Copies returns the newest copy of each image that the volume had, by its path then. listed has the Path, NAA and
// LiveID of the images in the setup of setupPoint, which may be empty. What that cannot know is added: the
// images of this point, and those of each series' newest point if that is later, under their names there.
//
// A rename keeps an image's ID, and a revert its path. So does a new image of a deleted one's name, which is
// why, among the earlier points, a copy with the ID counts first, however old it is.
func (v *VolumePoint) Copies(listed []Image, setupPoint string) (map[string]*Copy, error) {
	wanted := wantedImages{pathOf: map[uint64]string{}, paths: map[string]bool{}, naaOf: map[string]string{}}
	seenSeries := map[string]bool{}
	for _, p := range v.points[:v.indexOf(setupPoint)] {
		if !seenSeries[p.Series] {
			wanted.add(p.Images)
		}
		seenSeries[p.Series] = true
	}
	wanted.add(listed)
	wanted.add(v.points[0].Images)

	found := map[string]*Copy{}
	byPath := func(p *Point, im Image) string {
		if wanted.paths[im.Path] && wanted.pathOf[im.LiveID] == "" && (p == v.points[0] || im.mayBeDisk(wanted.naaOf[im.Path])) {
			return im.Path
		}
		return ""
	}
	newest := map[string]*Copy{}
	v.takeCopies(newest, v.points, byPath)
	byID := func(p *Point, im Image) string {
		if c := newest[im.Path]; im.LiveID == 0 && c != nil && c.Point == p.Name {
			return im.Path
		}
		return wanted.pathOf[im.LiveID]
	}
	disks := diskFilter{}
	byPathAndDisk := func(p *Point, im Image) string {
		if !disks.admits(im, wanted.naaOf[im.Path]) {
			return ""
		}
		return byPath(p, im)
	}
	ofOtherDisk := func(p *Point, im Image) string {
		if !im.IsOtherDisk(wanted.naaOf[im.Path]) {
			return ""
		}
		return byPath(p, im)
	}
	for _, points := range [][]*Point{v.points[:1], v.points} { // the point's own copies come first
		v.takeCopies(found, points, byID)
		v.takeCopies(found, points, byPathAndDisk)
		v.takeCopies(found, points, ofOtherDisk) // so that the restore can say why it skips the image
	}
	for _, c := range found {
		if err := c.checkUnambiguous(); err != nil {
			return nil, err
		}
	}
	return found, nil
}

// mayBeDisk reports whether a copy may belong to a disk that had the copy's path later. Once another image has taken
// the path, the identities must match.
func (im *Image) mayBeDisk(naa string) bool { return !im.Displaced || naa != "" && im.NAA == naa }

// IsOtherDisk reports whether a copy is known not to belong to the disk with an identity.
func (im *Image) IsOtherDisk(naa string) bool { return naa != "" && im.NAA != "" && im.NAA != naa }

// diskFilter is asked about all copies, from the newest to the oldest. It holds the paths at which it has met
// another disk.
type diskFilter map[string]bool

// admits reports whether a copy may belong to the disk with an identity. Behind a copy of another disk, a copy
// without an identity probably belongs to that other disk, so the identities must match.
func (f diskFilter) admits(im Image, naa string) bool {
	if im.IsOtherDisk(naa) {
		f[im.Path] = true
	}
	return !f[im.Path] || im.NAA == naa
}

// takeCopies adds the newest copy for each path that found lacks. pathFor returns a copy's path, or "".
func (v *VolumePoint) takeCopies(found map[string]*Copy, points []*Point, pathFor func(*Point, Image) string) {
	takenIDs := map[uint64]bool{}
	for _, c := range found {
		takenIDs[c.LiveID] = c.LiveID != 0
	}
	for _, p := range points {
		for i, im := range p.Images {
			if path := pathFor(p, im); path != "" && found[path] == nil && !takenIDs[im.LiveID] {
				found[path], takenIDs[im.LiveID] = v.catalog.copyOf(v.store, p, i), im.LiveID != 0
			}
		}
	}
}

// wantedImages has the images that a volume had.
type wantedImages struct {
	pathOf map[uint64]string
	paths  map[string]bool
	naaOf  map[string]string // by path
}

// add adds the images of an earlier time than the last call's, unless their ID or their path is known.
func (w wantedImages) add(images []Image) {
	for _, im := range images {
		if w.paths[im.Path] || w.pathOf[im.LiveID] != "" {
			continue
		}
		w.naaOf[im.Path] = im.NAA
		if w.paths[im.Path] = true; im.LiveID != 0 {
			w.pathOf[im.LiveID] = im.Path
		}
	}
}

// EarlierGood returns the newest copy of c's image before c that passes Recheck, or nil. inUse has
// the IDs of the volume's images, so that the copy of one that had c's path is not taken.
func (v *VolumePoint) EarlierGood(ctx context.Context, c *Copy, inUse map[uint64]bool) *Copy {
	return v.earlierCopy(c, inUse, func(earlier *Copy) bool { return v.Recheck(ctx, earlier) == nil })
}

// earlierCopy is EarlierGood with another test of a copy.
func (v *VolumePoint) earlierCopy(c *Copy, inUse map[uint64]bool, isGood func(*Copy) bool) *Copy {
	sameFile := func(im Image) bool { return c.LiveID != 0 && im.LiveID == c.LiveID }
	samePath := func(im Image) bool {
		return im.Path == c.Path && im.mayBeDisk(c.NAA) && (im.LiveID == 0 || !inUse[im.LiveID])
	}
	disks := diskFilter{}
	samePathAndDisk := func(im Image) bool { return disks.admits(im, c.NAA) && samePath(im) }
	for _, same := range []func(Image) bool{sameFile, samePathAndDisk} {
		for _, p := range v.points[v.indexOf(c.Point)+1:] {
			i := slices.IndexFunc(p.Images, same)
			if i < 0 {
				continue
			}
			if earlier := v.catalog.copyOf(v.store, p, i); !earlier.ambiguous && isGood(earlier) {
				return earlier
			}
		}
	}
	return nil
}

// Damaged reports whether a copy of Copies is known to be damaged, or to lack a file.
func (v *VolumePoint) Damaged(c *Copy) bool { return v.dead[c.File] }

// Read calls use, which reads a copy of Copies. Damage is qcow2.ErrDamaged, and is noted at the destination.
func (v *VolumePoint) Read(ctx context.Context, c *Copy, use func() error) error {
	err := use()
	if err == nil {
		return nil
	}
	err = c.remember(ctx, err)
	if file := c.catalog.unreadPath(ctx, err); file != "" {
		return adviseMoving(file, err, hintOf(err), moveAwayToRestore)
	}
	return err
}
