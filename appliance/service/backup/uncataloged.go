package backup

import (
	"context"
	"fmt"
	"slices"

	"lunar/appliance/internal/words"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
)

// uncatalogedWarnings names the first point whose files are kept although the catalog lacks it.
func uncatalogedWarnings(w *archive.Writer) []string {
	points := w.Uncataloged()
	if len(points) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("the destination has files of %s that its catalog lacks, such as %s: a catalog was "+
		"lost or replaced; qemu-img can restore them while their backing files exist, and "+
		"`lunarctl backup delete --point` deletes them", words.Count(len(points), "point"), points[0])}
}

// selectsUncataloged reports whether the order names uncataloged points in full, and nothing else.
func (c *folderCleanup) selectsUncataloged() bool {
	uncataloged := c.writer.Uncataloged()
	isOther := func(point string) bool { return !slices.Contains(uncataloged, point) }
	return len(c.order.Points) > 0 && !slices.ContainsFunc(c.order.Points, isOther) &&
		c.order.Image == "" && len(c.order.Series) == 0
}

func (c *folderCleanup) deleteUncataloged(ctx context.Context, store destination.Store) error {
	if !c.order.DryRun {
		if err := c.writer.DeleteUncataloged(ctx, c.order.Points); err != nil {
			return err
		}
		c.warn("the space is not freed yet", destination.Compact(ctx, store))
	}
	c.report(archive.CopyRemoval{Points: c.order.Points, Dropped: c.order.Points})
	return nil
}
