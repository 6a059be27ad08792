package archive

import (
	"context"
	"slices"

	"lunar/appliance/service/backup/destination"
)

// That a catalog lacks a point does not prove that anybody has removed the point. A later catalog may be damaged or
// missing, or a rival may have replaced it. The files of a point are therefore deleted only if the catalog accounts for
// the point: it has the point or one of its files, or lists the point in Catalog.Removed. Begin stores each point
// before its first file, so the leftovers of an interrupted run are accounted for.
//
// All other points are uncataloged. Their files stay until an administrator deletes them.

// noteAccountedPoints is called once the folder is read.
func (w *Writer) noteAccountedPoints() {
	outdated := generation(destination.Entry{Name: w.current}) < w.newest
	w.accounted = map[string]bool{}
	for _, p := range w.Points {
		p.MayBeComplete = p.Pending && (p.MayBeComplete || outdated)
		w.accounted[p.Name] = !p.MayBeComplete
	}
	for name := range w.Files {
		w.accounted[pointOfFile(name)] = true
	}
	for _, name := range w.Removed {
		w.accounted[name] = true
	}
	// Release 0.8 records no removals, so its newest catalog is the best evidence.
	if w.by.DeletesAll || w.Removed == nil && !outdated {
		for _, e := range w.entries {
			w.accounted[pointOfFile(e.Name)] = true
		}
	}
}

// recordRemovedPoints prepares the next catalog. A point stays in Catalog.Removed while the folder has files of it.
func (w *Writer) recordRemovedPoints() {
	removed := w.listedPoints(func(e destination.Entry) bool { return w.accounted[pointOfFile(e.Name)] })
	current := map[string]bool{}
	for _, p := range w.Points {
		current[p.Name] = true
	}
	w.Removed = slices.DeleteFunc(removed, func(name string) bool { return current[name] })
}

// listedPoints returns the points of the selected entries. The result is never nil.
func (w *Writer) listedPoints(selects func(destination.Entry) bool) []string {
	points := []string{}
	for _, e := range w.entries {
		if point := pointOfFile(e.Name); point != "" && selects(e) {
			points = append(points, point)
		}
	}
	slices.Sort(points)
	return slices.Compact(points)
}

// isUncataloged reports whether an entry is a whole file of an uncataloged point.
func (w *Writer) isUncataloged(e destination.Entry) bool {
	point := pointOfFile(e.Name)
	return point != "" && !e.Partial() && !w.accounted[point] && !w.isPending(point)
}

// Uncataloged returns the uncataloged points that have files of images.
func (w *Writer) Uncataloged() []string {
	return w.listedPoints(func(e destination.Entry) bool { return pointOf(e) != "" && w.isUncataloged(e) })
}

// DeleteUncataloged deletes the files of points that Uncataloged has returned.
func (w *Writer) DeleteUncataloged(ctx context.Context, points []string) error {
	for _, name := range points {
		w.accounted[name] = true
	}
	if err := w.announce(ctx); err != nil {
		return err
	}
	return w.Free(ctx)
}
