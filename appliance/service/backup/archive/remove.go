package archive

import (
	"maps"
	"slices"
	"time"

	"lunar/appliance/service/backup/retention"
)

// Cleanup selects copies to take out of a folder. The zero Cleanup selects all.
type Cleanup struct {
	Series []string // only in these series

	Keep *retention.Policy // only what this lets expire, in each series; then Points and Image do not count
	Zone *time.Location

	AsInRun bool // Keep treats extra points as a run does; otherwise they count like the others

	Points []string // only in these points
	Image  string   // only those with this path
}

func (c Cleanup) coversSeries(p *Point) bool {
	return len(c.Series) == 0 || slices.Contains(c.Series, p.Series)
}

// expiryOf returns the retention or the deletion that c asks for.
func (w *Writer) expiryOf(c Cleanup) (e seriesExpiry) {
	if c.Keep == nil {
		return seriesExpiry{deletion: &c}
	}
	e.policy, e.zone = *c.Keep, c.Zone
	e.countsExtra = !c.AsInRun
	for _, p := range w.Points {
		if c.coversSeries(p) && !slices.Contains(e.series, p.Series) {
			e.series = append(e.series, p.Series)
		}
	}
	return e
}

func (c Cleanup) coversPoint(p *Point) bool {
	return c.coversSeries(p) && (len(c.Points) == 0 || slices.Contains(c.Points, p.Name))
}

func (c Cleanup) coversImage(im *Image) bool { return c.Image == "" || im.Path == c.Image }

// remove takes out the copies that e.deletion selects, but for the reserve, and reports whether there were any.
func (w *Writer) remove(e seriesExpiry, dead map[string]bool) (changed bool) {
	of, reserved := e.deletion, map[*Image]bool{}
	for _, h := range w.historiesOf(w.Points) {
		kept := slices.DeleteFunc(slices.Clone(h.copies), func(c pointCopy) bool {
			return dead[c.image.File] || of.coversPoint(c.point) && of.coversImage(c.image)
		})
		reserved[w.addReserve(e, h, kept, dead)] = true
	}
	var left []*Point
	for _, p := range w.Points {
		if !of.coversPoint(p) {
			left = append(left, p)
			continue
		}
		rest := p.withImages(func(im *Image) bool { return reserved[im] || !of.coversImage(im) })
		gone := len(rest.Images) == 0 && (of.Image == "" || len(p.Images) > 0)
		if changed = changed || gone || len(rest.Images) < len(p.Images); !gone {
			left = append(left, rest)
		}
	}
	w.Points = left
	return changed
}

// CopyRemoval is what a Cleanup takes from a catalog.
type CopyRemoval struct {
	Copies   []Image
	Newest   []Image  // the last copy of each image that has one of them, under whatever name
	LastGood []string // the paths of the images that had a good copy, and have none afterwards
	Points   []string // that lose a copy, or are dropped
	Dropped  []string // those of them that are gone
	Spared   []string // as Writer.Spared
	Length   int64    // by which the files shrink
}

// Plan returns what Clean would do, apart from the space that merges free. It changes nothing.
func (w *Writer) Plan(c Cleanup) CopyRemoval {
	trial := &Writer{Catalog: w.clone(), Gone: w.Gone, MayLive: w.MayLive}
	trial.expire(w.expiryOf(c))
	trial.dropUnneeded()
	return trial.removedFrom(w.clone(), c)
}

// clone returns a catalog whose points and set of files can change apart from c's.
func (c *Catalog) clone() *Catalog {
	other := *c
	other.Points, other.Files = nil, maps.Clone(c.Files)
	for _, p := range c.Points {
		other.Points = append(other.Points, p.withImages(func(*Image) bool { return true }))
	}
	return &other
}

func (c *Catalog) length() (sum int64) {
	for _, f := range c.Files {
		sum += f.Length
	}
	return sum
}

// removedFrom compares the catalog with a clone of an earlier state.
func (w *Writer) removedFrom(before *Catalog, by Cleanup) CopyRemoval {
	r := CopyRemoval{Spared: w.Spared, Length: max(0, before.length()-w.length())}
	points, copies := map[string]bool{}, map[string]bool{}
	for _, p := range w.Points {
		points[p.Name] = true
		for _, im := range p.Images {
			copies[im.File] = true
		}
	}
	for _, p := range before.Points {
		lost := p.withImages(func(im *Image) bool { return !copies[im.File] }).Images
		if p.Pending || points[p.Name] && len(lost) == 0 {
			continue
		}
		if r.Copies, r.Points = append(r.Copies, lost...), append(r.Points, p.Name); !points[p.Name] {
			r.Dropped = append(r.Dropped, p.Name)
		}
	}
	dead := before.deadFiles()
	worthless := dead
	if by.Keep == nil { // a file that is only not listed may come back
		worthless = before.filesOver(func(name string) bool { return before.Files[name].Damaged })
	}
	for _, h := range w.historiesOf(before.Points) {
		loses, losesGood, keepsGood := false, false, false
		for _, c := range h.copies {
			if file := c.image.File; copies[file] {
				keepsGood = keepsGood || !dead[file]
			} else {
				loses, losesGood = true, losesGood || !worthless[file]
			}
		}
		if loses {
			r.Newest = append(r.Newest, *h.copies[0].image)
		}
		if losesGood && !keepsGood {
			r.LastGood = append(r.LastGood, h.copies[0].image.Path)
		}
	}
	slices.Sort(r.LastGood)
	r.LastGood = slices.Compact(r.LastGood)
	return r
}
