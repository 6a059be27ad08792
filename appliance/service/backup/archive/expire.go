package archive

import (
	"slices"
	"time"

	"lunar/appliance/service/backup/retention"
)

// pointCopy is an image of a point.
type pointCopy struct {
	point *Point
	image *Image
}

// imageHistory has the copies of one image, the newest first.
type imageHistory struct {
	copies    []pointCopy
	displaced bool
}

// historiesOf groups the copies in written points by image. As for a base, an image is the same file, which may
// have been renamed, or else the same path, as after a revert, unless the earlier disk lives on, here or on
// another volume. It sets Image.Displaced, since the copies that show it may expire.
func (w *Writer) historiesOf(points []*Point) (all []*imageHistory) {
	byID, byPath := map[uint64]*imageHistory{}, map[string]*imageHistory{}
	for _, p := range slices.Backward(points) {
		if p.Pending {
			continue
		}
		free := func(h *imageHistory) bool { return h != nil && h.copies[len(h.copies)-1].point != p }
		add := func(h *imageHistory, im *Image) {
			im.Displaced = h.displaced
			if h.copies, byPath[im.Path] = append(h.copies, pointCopy{p, im}), h; im.LiveID != 0 {
				byID[im.LiveID] = h
			}
		}
		var rest []*Image
		for i := range p.Images {
			if im := &p.Images[i]; free(byID[im.LiveID]) {
				add(byID[im.LiveID], im)
			} else {
				rest = append(rest, im)
			}
		}
		for _, im := range rest {
			h := byPath[im.Path]
			if !free(h) || im.Displaced && !h.displaced || im.Departed && im.NAA != h.copies[0].image.NAA {
				h = &imageHistory{displaced: h != nil || im.Displaced}
				all = append(all, h)
			} else if w.mayLiveBeside(im, h.copies[0].image) {
				h = &imageHistory{displaced: im.Displaced}
				all = append(all, h)
			}
			add(h, im)
		}
	}
	return all
}

// mayLiveBeside reports whether the disk of an older copy may still exist beside the disk that has taken its path.
func (w *Writer) mayLiveBeside(older, newer *Image) bool {
	return older.Unlocated && older.NAA != newer.NAA ||
		older.LiveID != 0 && newer.LiveID != 0 && w.MayLive != nil && w.MayLive(older.LiveID)
}

// seriesExpiry is a retention, which counts within each of some series, or a deletion.
type seriesExpiry struct {
	series []string
	policy retention.Policy
	zone   *time.Location

	countsExtra bool // extra points count like the others

	deletion *Cleanup // in the place of all that

	// Unless reserve is nil, each image also keeps its newest good copy in a chain that would expire as a
	// whole, since a merge may yet find the kept ones damaged. expire adds the files of those chains.
	reserve map[string]bool
}

// keep reports for each point whether the policy keeps it.
func (e seriesExpiry) keep(points []*Point) []bool {
	times, extra := make([]time.Time, len(points)), make([]bool, len(points))
	for i, p := range points {
		times[i] = p.Taken
		extra[i] = p.Extra && !e.countsExtra
	}
	return e.policy.KeepWithExtra(times, extra, e.zone)
}

// chainOf returns a file and those that it depends on, the full copy last.
func (c *Catalog) chainOf(name string) (chain []string) {
	for ; name != ""; name = c.Files[name].Backing {
		chain = append(chain, name)
	}
	return chain
}

// reserveOf returns the newest good copy of an image that shares no file with the kept ones, or nil.
func (c *Catalog) reserveOf(h *imageHistory, kept []pointCopy, dead map[string]bool) *Image {
	rootOf := func(of pointCopy) string { chain := c.chainOf(of.image.File); return chain[len(chain)-1] }
	roots := map[string]bool{}
	for _, k := range kept {
		roots[rootOf(k)] = true
	}
	for _, other := range h.copies {
		if !dead[other.image.File] && !roots[rootOf(other)] {
			return other.image
		}
	}
	return nil
}

// addReserve adds the chain of an image's reserve to those of e, and returns that copy, or nil.
func (c *Catalog) addReserve(e seriesExpiry, h *imageHistory, kept []pointCopy, dead map[string]bool) *Image {
	if e.reserve == nil || len(kept) == 0 {
		return nil
	}
	im := c.reserveOf(h, kept, dead)
	if im != nil {
		for _, name := range c.chainOf(im.File) {
			e.reserve[name] = true
		}
	}
	return im
}

// keptOf returns the copies that an image needs: the good ones that the policy keeps, or without a good
// one the others. For an image that is gone the later points count as copies, so its own age out, but for
// the last good one. A file may come back, so the newest copy always stays. points has the series' points.
func (e seriesExpiry) keptOf(h *imageHistory, dead map[string]bool, gone bool, points []*Point) (kept []pointCopy) {
	counted := slices.DeleteFunc(slices.Clone(h.copies), func(c pointCopy) bool { return dead[c.image.File] })
	if len(counted) == 0 {
		counted = slices.Clone(h.copies)
	}
	slices.Reverse(counted)
	var history []*Point
	for _, c := range counted {
		history = append(history, c.point)
	}
	kept = []pointCopy{h.copies[0]}
	if gone {
		kept = append(kept, counted[len(counted)-1])
		earlier := func(p *Point) bool { return !p.Taken.After(h.copies[0].point.Taken) }
		history = append(history, slices.DeleteFunc(slices.Clone(points), earlier)...)
	}
	for i, keep := range e.keep(history)[:len(counted)] {
		if keep {
			kept = append(kept, counted[i])
		}
	}
	return kept
}

// maxAssumedLost bounds the newer files that possibleLosses takes for lost. Without a bound, the points of a destination
// that keeps losing files would never expire.
const maxAssumedLost = 8

// possibleLosses returns a set of dead copies for each unlisted file of an image. The set assumes that the file comes
// back, and that all other unlisted files are really lost.
func (c *Catalog) possibleLosses(h *imageHistory, damaged map[string]bool) (losses []map[string]bool) {
	lacks := map[string]string{}
	var unlisted []string // the newest first
	for _, p := range h.copies {
		if name := c.firstUnlisted(p.image.File); name != "" && !damaged[p.image.File] {
			lacks[p.image.File] = name
			if len(unlisted) <= maxAssumedLost && !slices.Contains(unlisted, name) {
				unlisted = append(unlisted, name)
			}
		}
	}
	for _, returned := range unlisted {
		dead := map[string]bool{}
		for _, p := range h.copies {
			file := p.image.File
			dead[file] = damaged[file] || lacks[file] != "" && lacks[file] != returned
		}
		losses = append(losses, dead)
	}
	return losses
}

// firstUnlisted returns the highest file of a chain that is not present, or "".
func (c *Catalog) firstUnlisted(name string) string {
	for name != "" && c.present(name) {
		name = c.Files[name].Backing
	}
	return name
}

// expire applies the retention, and returns the names of the points that are gone.
func (w *Writer) expire(e seriesExpiry) (expired []string, changed bool) {
	w.Spared = nil
	dead := w.deadFiles()
	if e.deletion != nil {
		return nil, w.remove(e, dead)
	}
	for _, series := range e.series {
		gone, trimmed := w.expireSeries(e, series, dead)
		expired, changed = append(expired, gone...), changed || trimmed
	}
	slices.Sort(w.Spared)
	w.Spared = slices.Compact(w.Spared)
	return expired, changed
}

// expireSeries leaves whole the points that the policy keeps. Of the others it leaves the copies that an image
// needs, and returns the names of those with none. It replaces a Point that it trims, so that
// undoExpiry can go back.
func (w *Writer) expireSeries(e seriesExpiry, series string, dead map[string]bool) (expired []string, changed bool) {
	points := slices.DeleteFunc(slices.Clone(w.Points), func(p *Point) bool { return p.Series != series || p.Pending })
	surplus, protected := map[*Point]bool{}, w.protectedPoints()
	for i, keep := range e.keep(points) {
		surplus[points[i]] = !keep && !protected[points[i].Name]
	}
	needed, damaged := map[*Image]bool{}, w.filesOver(func(name string) bool { return w.Files[name].Damaged })
	for _, h := range w.historiesOf(points) {
		gone := w.Gone != nil && w.Gone(h.copies[0].image)
		kept := e.keptOf(h, dead, gone, points)
		needed[w.addReserve(e, h, kept, dead)] = true
		if slices.ContainsFunc(h.copies, func(p pointCopy) bool { return dead[p.image.File] && !damaged[p.image.File] }) {
			for _, lost := range append(w.possibleLosses(h, damaged), damaged) { // a listing may omit a file that is there
				kept = append(kept, e.keptOf(h, lost, gone, points)...)
			}
		}
		for _, c := range append(kept, w.pinnedStandIns(h, dead)...) {
			if needed[c.image] = true; surplus[c.point] {
				w.Spared = append(w.Spared, c.image.Path)
			}
		}
	}
	var left []*Point
	for _, p := range w.Points {
		if !surplus[p] {
			left = append(left, p)
			continue
		}
		rest := p.withImages(func(im *Image) bool { return needed[im] })
		if changed = changed || len(rest.Images) < len(p.Images); len(rest.Images) > 0 {
			left = append(left, rest)
		} else {
			expired, changed = append(expired, p.Name), true
		}
	}
	w.Points = left
	return expired, changed
}

// withImages returns a copy of p with the images that keep selects.
func (p *Point) withImages(keep func(*Image) bool) *Point {
	rest := *p
	rest.Images = nil
	for i := range p.Images {
		if keep(&p.Images[i]) {
			rest.Images = append(rest.Images, p.Images[i])
		}
	}
	return &rest
}

// undoExpiry applies the retention anew to the points as they were before it, once a merge has found
// damage. An expired copy whose file is still there may be the last good one. A deletion is not applied anew,
// since nobody has agreed to lose that.
func (w *Writer) undoExpiry(before []*Point, e seriesExpiry) (expired []string) {
	protected := (&Catalog{Points: before, byName: w.byName, pins: w.pins}).protectedPoints()
	w.Points, e.deletion = nil, nil
	for _, p := range before {
		rest := p.withImages(func(im *Image) bool { return w.Files[im.File] != nil })
		if p.Pending || len(rest.Images) > 0 || protected[p.Name] {
			w.Points = append(w.Points, rest)
		} else {
			expired = append(expired, p.Name)
		}
	}
	more, _ := w.expire(e)
	return append(expired, more...)
}
