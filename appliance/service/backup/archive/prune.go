package archive

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/backup/retention"
	"lunar/datapath/layout"
)

// The file of an expired point stays as a backing file until it is merged into the file above it.
// That is done once it is at most mergeRatio times as large, plus mergeSlack. So a full copy is not
// rewritten for each small increment, and the expired files below a point shrink geometrically.
const (
	mergeRatio = 2
	mergeSlack = 1 << 20
	maxGarbage = 256 << 20 // bytes of merged files that wait for their deletion
)

// Prune removes the copies of a series that the policy does not keep, and frees their space. It
// returns the names of the points that are gone, even with an error. The next call completes an
// interrupted one.
func (w *Writer) Prune(ctx context.Context, series string, policy retention.Policy, zone *time.Location) ([]string, error) {
	return w.prune(ctx, seriesExpiry{series: []string{series}, policy: policy, zone: zone})
}

func (w *Writer) prune(ctx context.Context, rules seriesExpiry) ([]string, error) {
	rules.reserve = map[string]bool{}
	p := &pruneRun{Writer: w, rules: rules}
	err := p.pass(ctx)
	if len(p.rules.reserve) > 0 {
		p.rules.reserve = nil
		if err == nil {
			err = p.pass(ctx)
		} else if api.CodeOf(err) == api.Full {
			err = errors.Join(err, p.makeRoom(ctx))
		}
	}
	if err != nil {
		return p.expired, err
	}
	return p.expired, w.deleteGarbage(ctx, rules.policy.KeepsAll())
}

// pruneRun is one call of Prune. Its first pass keeps a reserve in the stored catalog, so that neither a
// crash nor an early deletion takes it. The second lets that expire.
type pruneRun struct {
	*Writer
	rules   seriesExpiry
	expired []string
}

// pass applies the retention, and does the merges that this allows.
func (p *pruneRun) pass(ctx context.Context) error {
	before, earlier := p.Points, p.expired
	expired, changed := p.expire(p.rules)
	garbage, unmerged := p.dropUnneeded(), p.deadFiles()
	maps.Copy(unmerged, p.rules.reserve)
	maps.Copy(unmerged, p.mappedFiles())
	if p.setMerging(p.nextMerges(unmerged)); p.Merging != "" || changed || garbage > 0 {
		if err := p.save(ctx); err != nil {
			return err
		}
	}
	p.expired = slices.Concat(earlier, expired)
	for p.Merging != "" {
		if garbage > maxGarbage {
			if err := p.deleteGarbage(ctx, p.rules.policy.KeepsAll()); err != nil {
				return err
			}
			garbage = 0
		}
		// The last save has listed the folder, and may have found the pin of a new mapping.
		maps.Copy(unmerged, p.mappedFiles())
		maps.Copy(unmerged, p.deadFiles()) // rclone would overwrite a file in place that this listing omits
		p.setMerging(slices.DeleteFunc(p.merging(), func(name string) bool { return unmerged[name] }))
		if err := p.mergeBatch(ctx); err != nil {
			// The half-written file may fill the destination.
			if failed := p.deleteGarbage(ctx, true); errors.Is(failed, errRival) {
				err = errors.Join(err, failed)
			}
			if errors.Is(err, qcow2.ErrDamaged) {
				p.expired = slices.Concat(earlier, p.undoExpiry(before, p.rules))
				err = errors.Join(err, p.save(ctx))
			}
			return err
		}
		garbage += p.dropUnneeded()
		p.setMerging(p.nextMerges(unmerged))
		if err := p.save(ctx); err != nil {
			return err
		}
	}
	return nil
}

// makeRoom lets the reserve expire without merges, which would otherwise never find room.
func (p *pruneRun) makeRoom(ctx context.Context) error {
	expired, _ := p.expire(p.rules)
	p.dropUnneeded()
	if err := p.save(ctx); err != nil {
		return err
	}
	p.expired = append(p.expired, expired...)
	return p.deleteGarbage(ctx, true)
}

// references counts for each needed file the points and files that refer to it. order lists those
// files, each after its backing file.
func (c *Catalog) references() (count map[string]int, order []string) {
	count = map[string]int{}
	var refer func(name string)
	refer = func(name string) {
		if count[name]++; name != "" && count[name] == 1 {
			refer(c.Files[name].Backing)
			order = append(order, name)
		}
	}
	for _, p := range c.Points {
		for _, im := range p.Images {
			refer(im.File)
		}
	}
	return count, order
}

// dropUnneeded takes the files that no point needs out of the catalog and its merges, and returns their length.
func (c *Catalog) dropUnneeded() (length int64) {
	count, _ := c.references()
	maps.DeleteFunc(c.Files, func(name string, f *storedFile) bool {
		if count[name] == 0 {
			length += f.Length
		}
		return count[name] == 0
	})
	c.setMerging(slices.DeleteFunc(c.merging(), func(name string) bool { return count[name] == 0 }))
	return length
}

// nextMerges returns files that should take in their backing files. No file is part of two of these
// merges, and all but the last leave at most maxGarbage behind.
func (w *Writer) nextMerges(dead map[string]bool) (names []string) {
	count, order := w.references()
	taken, length := map[string]bool{}, int64(0)
	usable := func(name string) bool { return !dead[name] && !taken[name] }
	for _, name := range order {
		f := w.Files[name]
		if length <= maxGarbage && f.Backing != "" && count[f.Backing] == 1 && usable(name) && usable(f.Backing) &&
			w.Files[f.Backing].Length <= mergeRatio*(f.Length+f.Zeroed)+mergeSlack {
			names, taken[name] = append(names, name), true
			length += f.Length + w.Files[f.Backing].Length
		}
	}
	return names
}

// mergeBatch does the merges that the catalog names. It records all or none: what Files does not name
// counts as garbage, and the stored catalog still needs the old versions.
func (w *Writer) mergeBatch(ctx context.Context) error {
	merged := map[string]*storedFile{}
	for _, name := range w.merging() {
		f, err := w.merge(ctx, name)
		if err != nil {
			return w.diagnose(ctx, w.store, err)
		}
		merged[name] = f
	}
	maps.Copy(w.Files, merged)
	return nil
}

// openAsRecorded opens a file whose header must name the backing file that the catalog does.
func (w *Writer) openAsRecorded(ctx context.Context, name string) (*fileReader, error) {
	f, err := w.openFile(ctx, w.store, name)
	if err == nil && f.Backing != f.record.Backing {
		f.close()
		return nil, f.note(fmt.Errorf("%s %w: it refers to the wrong backing file", name, qcow2.ErrDamaged))
	}
	return f, err
}

func (c *Catalog) mergedPlan(upper, lower qcow2.Plan) qcow2.Plan {
	cluster := qcow2.ClusterSize(upper.Size)
	upTo := func(size int64) layout.Ranges { return layout.Span(0, min(size, upper.Size)).Align(cluster) }
	p := qcow2.Plan{Size: upper.Size, Backing: lower.Backing, LUKS: lower.LUKS}
	p.Data = lower.Data.Subtract(upper.Zero).Intersect(upTo(upper.Size)).Union(upper.Data)
	if below := c.Files[lower.Backing]; below != nil {
		cutOff := upTo(upper.Size).Subtract(upTo(lower.Size)) // a shorter file hid what is below it
		p.Zero = upper.Zero.Union(lower.Zero).Union(cutOff).Subtract(p.Data).Intersect(upTo(below.Size))
	}
	return p
}

// settleMerges brings the catalog in line with a batch of merges that was interrupted.
func (w *Writer) settleMerges(ctx context.Context) error {
	names := w.merging()
	w.setMerging(nil)
	for _, name := range names {
		if err := w.settleMerge(ctx, name); err != nil {
			return err
		}
	}
	if len(names) > 0 {
		w.dropUnneeded()
	}
	return nil
}

func (w *Writer) settleMerge(ctx context.Context, name string) error {
	if len(w.byName[name]) == 0 {
		return nil
	}
	f, err := w.openFile(ctx, w.store, name)
	if err = w.diagnose(ctx, w.store, err); errors.Is(err, qcow2.ErrDamaged) {
		return nil // it is marked, and the next copy is a full one
	}
	if err != nil {
		return err
	}
	defer f.close()
	if f.Backing == w.Files[f.record.Backing].Backing {
		w.Files[name] = fileOf(f.Plan, f.record.Version)
	}
	return nil
}
