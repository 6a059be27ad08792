package archive

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

var writtenDate = regexp.MustCompile(`^(\d{4})-(\d\d)(?:-(\d\d)(?:[ T]([\d:]+)Z?)?)?$`)

// pointPrefix turns a date in UTC, such as 2026-01-31 or 2026-01-31T22:30, into the start of a point's name.
// It returns anything else as it is.
func pointPrefix(given string) string {
	m := writtenDate.FindStringSubmatch(given)
	if m == nil {
		return given
	}
	return strings.TrimSuffix(m[1]+m[2]+m[3]+"-"+strings.ReplaceAll(m[4], ":", ""), "-")
}

// newestPoint returns the newest complete point whose name or date starts with given, and that fits. A
// volume's name has several folders after it was restored in another cluster.
func newestPoint(all []*Catalog, given string, fits func(*Point) bool) (in *Catalog, newest *Point) {
	prefix := pointPrefix(given)
	for _, c := range all {
		for _, p := range slices.Backward(c.Points) {
			if p.Pending || !strings.HasPrefix(p.Name, prefix) || !fits(p) {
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
		WithHint("Lunar looks in its folders named VOLUME-ID; `lunarctl backup points` shows what they have")
}

func (c *Catalog) copyOf(s destination.Store, p *Point, i int) *Copy {
	im := p.Images[i]
	ambiguous := slices.ContainsFunc(p.Images[i+1:], func(other Image) bool { return other.Path == im.Path })
	return &Copy{Image: im, Volume: c.Volume, Point: p.Name, catalog: c, store: s, ambiguous: ambiguous}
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

	catalog *Catalog
	store   destination.Store
	points  []*Point // this one, and then the earlier ones
	dead    map[string]bool
}

// WithVolumePoint calls use with the newest point whose name or date starts with point. It repeats a call
// that a concurrent Prune has made fail, with the same point.
func WithVolumePoint(
	ctx context.Context, s destination.Store, volume, point string, use func(*VolumePoint) error,
) error {
	return withCatalogs(ctx, s, volume, func(all []*Catalog) error {
		if len(all) == 0 {
			return errNoVolume(volume)
		}
		c, p := newestPoint(all, point, func(*Point) bool { return true })
		if p == nil {
			return api.Errorf(api.NotFound, "the destination has no %s of volume %s",
				strings.TrimSpace("restore point "+point), volume).
				WithHint("`lunarctl backup points --from DESTINATION` shows what it has; their times are in UTC")
		}
		point = p.Name
		v := &VolumePoint{Volume: c.Volume, Folder: c.folder, Name: p.Name, Taken: p.Taken,
			catalog: c, store: s, dead: c.deadFiles()}
		for _, earlier := range slices.Backward(c.Points[:slices.Index(c.Points, p)+1]) {
			if !earlier.Pending {
				v.points = append(v.points, earlier)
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

// SetupPoint returns the newest point up to this one that was written with a setup, or "".
func (v *VolumePoint) SetupPoint() string {
	for _, p := range v.points {
		if p.HasSetup || len(v.catalog.byName[setupFileOf(p.Name)]) > 0 {
			return p.Name
		}
	}
	return ""
}

// Previous returns the name of the point before the named one, or "".
func (v *VolumePoint) Previous(point string) string {
	if i := v.indexOf(point); i+1 < len(v.points) {
		return v.points[i+1].Name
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
	return setup, v.catalog.rememberSetup(ctx, v.store, p, err)
}

// Copies returns the newest copy of each image that the volume had, by its path then. listed has the Path and
// LiveID of the images in the setup of setupPoint. What that cannot know is added: the images of this point,
// and those of each series' newest point if that is later than setupPoint, which may be empty.
func (v *VolumePoint) Copies(listed []Image, setupPoint string) (map[string]*Copy, error) {
	choice := copyChoice{pathOf: map[uint64]string{}, isListed: map[string]bool{}, found: map[string]*Copy{},
		seenIDs: map[uint64]bool{}}
	for _, im := range listed {
		if choice.isListed[im.Path] = true; im.LiveID != 0 {
			choice.pathOf[im.LiveID] = im.Path
		}
	}
	seenSeries, setupAt := map[string]bool{}, v.indexOf(setupPoint)
	for at, p := range v.points {
		addsImages := at == 0 || at < setupAt && !seenSeries[p.Series]
		seenSeries[p.Series] = true
		choice.takeFrom(v, p, addsImages)
	}
	for _, c := range choice.found {
		if err := c.checkUnambiguous(); err != nil {
			return nil, err
		}
	}
	return choice.found, nil
}

// copyChoice is one call of Copies.
type copyChoice struct {
	pathOf   map[uint64]string // of the listed images
	isListed map[string]bool
	found    map[string]*Copy
	seenIDs  map[uint64]bool // of the copies that were found
}

// takeFrom takes a point's copies of the images that have none yet. A rename keeps an image's ID, and a
// revert its path; the ID counts first.
func (ch *copyChoice) takeFrom(v *VolumePoint, p *Point, addsImages bool) {
	take := func(path string, i int) {
		if id := p.Images[i].LiveID; ch.found[path] == nil {
			ch.found[path], ch.seenIDs[id] = v.catalog.copyOf(v.store, p, i), id != 0
		}
	}
	for i, im := range p.Images {
		if path, known := ch.pathOf[im.LiveID]; known {
			take(path, i)
		}
	}
	for i, im := range p.Images {
		_, known := ch.pathOf[im.LiveID]
		if !known && !ch.seenIDs[im.LiveID] && (addsImages || ch.isListed[im.Path] && !im.Displaced) {
			take(im.Path, i)
		}
	}
}

// EarlierGood returns the newest copy of c's image before c that is not known to be damaged, or nil.
func (v *VolumePoint) EarlierGood(c *Copy) *Copy {
	sameFile := func(im Image) bool { return c.LiveID != 0 && im.LiveID == c.LiveID }
	samePath := func(im Image) bool { return im.Path == c.Path && !im.Displaced }
	for _, p := range v.points[v.indexOf(c.Point)+1:] {
		i := slices.IndexFunc(p.Images, sameFile)
		if i < 0 {
			i = slices.IndexFunc(p.Images, samePath)
		}
		if i < 0 {
			continue
		}
		if earlier := v.catalog.copyOf(v.store, p, i); !v.Damaged(earlier) && !earlier.ambiguous {
			return earlier
		}
	}
	return nil
}

// Damaged reports whether a copy of Copies is known to be damaged, or to lack a file.
func (v *VolumePoint) Damaged(c *Copy) bool { return v.dead[c.File] }

// Read calls use, which reads a copy of Copies. Damage is qcow2.ErrDamaged, and is noted at the destination.
func (v *VolumePoint) Read(ctx context.Context, c *Copy, use func() error) error {
	if err := use(); err != nil {
		return c.remember(ctx, err)
	}
	return nil
}
