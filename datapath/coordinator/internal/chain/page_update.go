package chain

import (
	"os"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// pageUpdate adds holes, in ascending order, to the bitmap of a layer. A torn write of a page is harmless, since bits are
// only set.
type pageUpdate struct {
	bitmapLayout
	fs   *filesystem.Mount
	file *os.File

	page    int64
	content []byte // of that page; nil if there is nothing to write
}

func (u *pageUpdate) add(r layout.Range) error {
	for r.Len > 0 {
		if page := u.pageAt(r.Off); u.content == nil || page != u.page {
			if err := u.flush(); err != nil {
				return err
			}
			content := filesystem.AlignedBuffer(int(u.block))
			if err := filesystem.ReadFull(int(u.file.Fd()), content, u.offsetOf(page), int(u.block)); err != nil {
				return filesystem.AsReadError(err)
			}
			u.page = page
			u.content = content
		}
		part := r.Intersect(u.covered(u.page))
		u.setHoles(u.content, part)
		r = from(r, part.End())
	}
	return nil
}

// flush writes the current page. It does not commit it.
func (u *pageUpdate) flush() (err error) {
	if u.content != nil {
		err = u.fs.WithReserve(func() error { return filesystem.WriteFull(int(u.file.Fd()), u.content, u.offsetOf(u.page), false) })
		u.content = nil
	}
	return err
}
