package archive

import (
	"context"
	"fmt"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/datapath/layout"
)

// OpenChain is a copy's files from the top, open for reads at any offset.
type OpenChain []*qcow2.RandomReader

// OpenRandom opens the copy in a store of its destination. It reads the catalog again, since a merge may have run.
func (c *Copy) OpenRandom(ctx context.Context, s destination.Store) (chain OpenChain, _ error) {
	entries, err := s.List(ctx)
	if err != nil {
		return nil, err
	}
	now, _, err := loadCatalog(ctx, s, entries, c.Folder())
	if err != nil {
		return nil, err
	}
	// The file of an expired copy may stay as a backing file, but no pin keeps it from being merged.
	isCopy := func(im Image) bool { return im.File == c.File }
	hasCopy := func(p *Point) bool { return p.Name == c.Point && slices.ContainsFunc(p.Images, isCopy) }
	if !slices.ContainsFunc(now.Points, hasCopy) || now.suffix != c.catalog.suffix {
		return nil, api.Errorf(api.NotFound, "image %s of point %s no longer exists", c.Path, c.Point)
	}
	for name := c.File; name != ""; {
		in, err := destination.OpenRandom(ctx, s, c.catalog.pathOf(name))
		if err != nil {
			return nil, err
		}
		f, err := qcow2.NewRandomReader(name, in)
		if err != nil {
			return nil, err
		}
		record := now.Files[name]
		merged := slices.Contains(now.merging(), name) && f.Backing == now.Files[record.Backing].Backing
		if f.Size != record.Size || f.Backing != record.Backing && !merged {
			return nil, fmt.Errorf("%s %w: its header differs from the catalog", name, qcow2.ErrDamaged)
		}
		chain = append(chain, f)
		name = f.Backing
	}
	return chain, nil
}

// Damaged reports whether the copy is known to be damaged, or to lack a file.
func (c *Copy) Damaged() bool { return c.catalog.deadFiles()[c.File] }

// Read fills p with the image's bytes at off.
func (chain OpenChain) Read(p []byte, off int64) (err error) {
	clear(p)
	wanted := layout.Span(off, off+int64(len(p)))
	for i := 0; i < len(chain) && len(wanted) > 0 && err == nil; i++ {
		wanted, err = chain[i].Read(qcow2.Piece{Off: off, Buf: p}, wanted)
	}
	return err
}
