package compare

import (
	"context"
	"errors"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// FindData returns the parts of ranges in which a file may have bytes other than zero, in order. Each part begins with
// such a byte. Unlike Compare, it uses neither FIEMAP nor a layout, so it can check a copy that was made by them.
func (cr *Comparer) FindData(
	ctx context.Context, file FileRef, ranges []layout.Range,
) (found []layout.Range, err error) {
	if err := cr.term.Enter(); err != nil {
		return nil, err
	}
	defer cr.term.Exit(&err)
	v, err := cr.fileVersion(file, false)(ctx)
	if err != nil {
		return nil, err
	}
	defer v.close()
	if err := v.awaitMap(ctx); err != nil {
		return nil, err
	}
	active := func() error { return cr.term.CheckActive(ctx) }
	for _, r := range ranges {
		for r.Len > 0 {
			data, err := v.findData(ctx, r)
			if err != nil {
				return nil, catalog.Explain(file.Path, "compare", errors.Join(filesystem.AsReadError(err), active()))
			}
			if data.Len == 0 {
				break
			}
			found = append(found, data)
			r = layout.Range{Off: data.End(), Len: r.End() - data.End()}
		}
	}
	return found, nil
}
