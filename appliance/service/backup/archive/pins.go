package archive

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

// A pin is a file beside the catalog, so it needs no lock, and every cluster that writes the folder obeys it. A
// pinned point neither expires nor can be deleted. The pin of a mapping has an ID and a deadline, since its node may
// die, and also keeps the point's files from being merged, since a share may not keep a replaced file readable.
var pinName = regexp.MustCompile(`^pin-(\d{8}-\d{6}-[0-9a-f]{4})(?:\.([0-9a-f]{16})\.(\d{1,12}))?$`)

// Pin keeps a point. An administrator's pin has only Point.
type Pin struct {
	Point   string
	Mapping string
	Until   time.Time
}

func (p Pin) file() string {
	if p.Mapping == "" {
		return "pin-" + p.Point
	}
	return fmt.Sprintf("pin-%s.%s.%d", p.Point, p.Mapping, p.Until.Unix())
}

func parsePin(file string) (Pin, bool) {
	m := pinName.FindStringSubmatch(file)
	if m == nil {
		return Pin{}, false
	}
	seconds, _ := strconv.ParseInt(m[3], 10, 64)
	return Pin{m[1], m[2], time.Unix(seconds, 0)}, true
}

func (p Pin) expired() bool { return p.Mapping != "" && time.Now().After(p.Until) }

// isStalePin reports whether an entry is the pin of a mapping that has ended.
func isStalePin(e destination.Entry) bool {
	p, ok := parsePin(path.Base(e.Name))
	return ok && p.expired()
}

// mappedFiles returns the files that mappings may be reading.
func (c *Catalog) mappedFiles() map[string]bool {
	files := map[string]bool{}
	for _, p := range c.Points {
		if !slices.ContainsFunc(c.pins[p.Name], func(pin Pin) bool { return pin.Mapping != "" }) {
			continue
		}
		for _, im := range p.Images {
			for _, name := range c.chainOf(im.File) {
				files[name] = true
			}
		}
	}
	return files
}

// CheckUnpinned refuses to change a pinned point.
func (c *Catalog) CheckUnpinned(points []string) error {
	for _, name := range points {
		for _, pin := range c.pins[name] {
			if pin.Mapping != "" {
				return api.Errorf(api.Refused, "point %s is mapped as a LUN", name).
					WithHint("run `lunarctl backup unmap %s`, or `lunarctl backup unpin` if that mapping is gone", pin.Mapping)
			}
		}
		if len(c.pins[name]) > 0 {
			return api.Errorf(api.Refused, "point %s is pinned", name).WithHint("run `lunarctl backup unpin` first")
		}
	}
	return nil
}

// protectedPoints returns the pinned points, and the earlier points whose setups their restores need.
func (c *Catalog) protectedPoints() map[string]bool {
	protected := c.setupStandIns()
	for name := range c.pins {
		protected[name] = true
	}
	return protected
}

// setupStandIns returns the earlier points from which the restore of a pinned point without a good setup would take
// the identities and targets. A setup that is missing from one listing may be back in the next, so the result includes
// the points with bad setups and reaches back to a good setup.
func (c *Catalog) setupStandIns() map[string]bool {
	needed := map[string]bool{}
	var candidates []string
	for _, p := range c.Points {
		if p.Pending {
			continue
		}
		if c.hasSetup(p) && c.knownSetupDamage(p) == nil {
			candidates = nil
		}
		if len(c.pins[p.Name]) > 0 {
			for _, name := range candidates {
				needed[name] = true
			}
		}
		if c.hasSetup(p) {
			candidates = append(candidates, p.Name)
		}
	}
	return needed
}

// countCopies counts the images and the setup of each written point.
func countCopies(points []*Point) map[string]int {
	count := map[string]int{}
	for _, p := range points {
		if !p.Pending {
			count[p.Name] = len(p.Images) + 1
		}
	}
	return count
}

// checkPinsKept refuses to store a removal that affects a point which was pinned after that decision. Only new pins
// protect earlier copies here, because --force can remove the earlier copies of other pins.
func (w *Writer) checkPinsKept() error {
	now, stored := countCopies(w.Points), countCopies(w.storedPoints)
	for name := range w.pins {
		if now[name] < stored[name] || len(w.pinsAtOpen[name]) == 0 && w.dropsStandIn(name) {
			return api.Errorf(api.Busy, "point %s has just been pinned", name).WithHint("try again")
		}
	}
	return nil
}

// dropsStandIn reports whether the next save would remove an earlier copy or setup that a pinned point needs.
func (w *Writer) dropsStandIn(point string) bool {
	stored := &Catalog{Points: w.storedPoints, byName: w.byName, pins: map[string][]Pin{point: w.pins[point]}}
	kept, lostSetups := map[string]bool{}, stored.setupStandIns()
	for _, p := range w.Points {
		delete(lostSetups, p.Name)
		for _, im := range p.Images {
			kept[im.File] = true
		}
	}
	if len(lostSetups) > 0 {
		return true
	}
	dropped := func(im Image) bool { return !kept[im.File] }
	if !slices.ContainsFunc(w.storedPoints, func(p *Point) bool { return slices.ContainsFunc(p.Images, dropped) }) {
		return false
	}
	_, found := w.findStandIn(stored, func(file string) bool { return !kept[file] })
	return found
}

// findStandIn returns a copy in c that a later, pinned point needs, and whose file is selected.
func (w *Writer) findStandIn(c *Catalog, selects func(file string) bool) (pointCopy, bool) {
	dead := w.deadFiles()
	for _, h := range w.historiesOf(c.clone().Points) {
		for _, standIn := range c.pinnedStandIns(h, dead) {
			if selects(standIn.image.File) {
				return standIn, true
			}
		}
	}
	return pointCopy{}, false
}

// pinnedStandIns returns the copies of an image that the restores of pinned points would take from earlier points.
// A restore rechecks dead copies and can skip them, so the result includes them and reaches back to a good copy.
func (c *Catalog) pinnedStandIns(h *imageHistory, dead map[string]bool) (copies []pointCopy) {
	if len(c.pins) == 0 {
		return nil
	}
	reached := map[string]bool{} // a restore follows the catalog's order, because the clock may have been set back
	for _, p := range c.Points {
		reached[p.Name] = true
		if len(c.pins[p.Name]) == 0 {
			continue
		}
		seen := map[uint64]bool{} // a history can join several files of one path, which a restore tells apart
		for _, o := range h.copies {
			if !reached[o.point.Name] || seen[o.image.LiveID] {
				continue
			}
			seen[o.image.LiveID] = !dead[o.image.File]
			supersedes := func(own Image) bool { return o.image.isSupersededBy(own) && !dead[own.File] }
			if o.point.Name != p.Name && !slices.ContainsFunc(p.Images, supersedes) {
				copies = append(copies, o)
			}
		}
	}
	return copies
}

// isSupersededBy reports whether a later copy has the same path, and is not known to be of another file.
func (im *Image) isSupersededBy(later Image) bool {
	return later.Path == im.Path && (later.LiveID == im.LiveID || later.LiveID == 0 || im.LiveID == 0)
}

// CheckNoStandIns refuses to remove a copy or a setup that the restore of a later, pinned point may need.
func (w *Writer) CheckNoStandIns(removed CopyRemoval) error {
	const hint = "run `lunarctl backup unpin` first, or use --force"
	files := map[string]bool{}
	for _, im := range removed.Copies {
		files[im.File] = true
	}
	if c, found := w.findStandIn(w.Catalog, func(file string) bool { return files[file] }); found {
		return api.Errorf(api.Refused, "a pinned point lacks a good copy of image %s, and may restore it from point %s",
			c.image.Path, c.point.Name).WithForceHint(hint)
	}
	setups := w.setupStandIns()
	for _, name := range removed.Dropped {
		if setups[name] {
			return api.Errorf(api.Refused, "a pinned point lacks a good setup, and may restore the setup of point %s",
				name).WithForceHint(hint)
		}
	}
	return nil
}

// AddPin pins a point of a folder, and fails if the point has expired meanwhile.
func AddPin(ctx context.Context, s destination.Store, folder string, pin Pin) error {
	if err := putNote(ctx, s, path.Join(folder, pin.file()), "This file keeps a restore point.\n"); err != nil {
		return err
	}
	_, err := CheckPin(ctx, s, folder, pin)
	return err
}

// CheckPin returns the images that a pinned point still has, and fails unless both the pin and the point exist. A
// writer that listed the folder before the pin was stored can still remove images or the point, so only a check after
// the end of that writer is final.
func CheckPin(ctx context.Context, s destination.Store, folder string, pin Pin) (images []Image, err error) {
	err = withListing(ctx, s, func(entries []destination.Entry) error {
		c, _, err := loadCatalog(ctx, s, entries, folder)
		if err != nil {
			return err
		}
		c.setListing(entries)
		i := slices.IndexFunc(c.Points, func(p *Point) bool { return p.Name == pin.Point })
		if i < 0 {
			_ = s.Delete(ctx, c.byName[pin.file()]) // it has no effect
			return api.Errorf(api.NotFound, "point %s has just expired", pin.Point)
		}
		if len(c.byName[pin.file()]) == 0 {
			return fmt.Errorf("the destination has not stored the pin of point %s", pin.Point)
		}
		images = c.Points[i].Images
		return nil
	})
	return images, err
}

// RemovePins removes the selected pins of a folder, and sees that they are gone.
func RemovePins(ctx context.Context, s destination.Store, folder string, selects func(Pin) bool) error {
	find := func() ([]destination.Entry, error) {
		entries, err := s.List(ctx)
		return slices.DeleteFunc(entries, func(e destination.Entry) bool {
			pin, ok := parsePin(path.Base(e.Name))
			return !ok || path.Dir(e.Name) != folder || !selects(pin)
		}), err
	}
	pins, err := find()
	if err != nil || len(pins) == 0 {
		return err
	}
	if err := s.Delete(ctx, pins); err != nil {
		return err
	}
	pins, err = find()
	return cmp.Or(err, stillThere(pins))
}
