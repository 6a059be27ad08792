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

	Points []string // only in these points
	Image  string   // only those with this path
}

func (c Cleanup) coversSeries(p *Point) bool {
	return len(c.Series) == 0 || slices.Contains(c.Series, p.Series)
}

// expiryOf returns the retention that c asks for. Without Keep it has no series.
func (w *Writer) expiryOf(c Cleanup) (e seriesExpiry) {
	if c.Keep == nil {
		return e
	}
	e.policy, e.zone = *c.Keep, c.Zone
	for _, p := range w.Points {
		if c.coversSeries(p) && !slices.Contains(e.series, p.Series) {
			e.series = append(e.series, p.Series)
		}
	}
	return e
}

// remove takes out the copies that a Cleanup without Keep selects, and reports whether there were any.
func (c *Catalog) remove(of Cleanup) (changed bool) {
	var left []*Point
	for _, p := range c.Points {
		if of.Keep != nil || !of.coversSeries(p) || len(of.Points) > 0 && !slices.Contains(of.Points, p.Name) {
			left = append(left, p)
			continue
		}
		rest := p.withImages(func(im *Image) bool { return of.Image != "" && im.Path != of.Image })
		gone := of.Image == "" || len(rest.Images) == 0 && len(p.Images) > 0
		if changed = changed || gone || len(rest.Images) < len(p.Images); !gone {
			left = append(left, rest)
		}
	}
	c.Points = left
	c.dropUnneeded()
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
	trial := &Writer{Catalog: w.clone(), Gone: w.Gone}
	trial.remove(c)
	trial.expire(w.expiryOf(c))
	trial.dropUnneeded()
	return trial.removedFrom(w.clone())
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
func (w *Writer) removedFrom(before *Catalog) CopyRemoval {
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
	for _, h := range historiesOf(before.Points) {
		loses, losesGood, keepsGood := false, false, false
		for _, c := range h.copies {
			stays, good := copies[c.image.File], !dead[c.image.File]
			loses, losesGood, keepsGood = loses || !stays, losesGood || good && !stays, keepsGood || good && stays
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
