package chain

import (
	"fmt"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Folder has a folder for each chain.
const Folder = filesystem.HiddenFolder + "/chains"

// StubFolder has the snapshots with stubs.
const StubFolder = filesystem.HiddenFolder + "/chained"

// overflowFolder has a folder for each chain whose image was changed while the chain could not be read.
const overflowFolder = filesystem.HiddenFolder + "/overflow"

// Entries of a chain's folder.
const (
	baseName   = "base"
	markerName = "repair-marker"
)

// Extended attributes.
const (
	recordAttribute   = "trusted.lunar.chain"   // of a chain's folder: a record
	statusAttribute   = "trusted.lunar.status"  // of a chain's folder: a status
	digestAttribute   = "trusted.lunar.digest"  // of a layer: its version and its digest
	placeAttribute    = "trusted.lunar.place"   // of a stub: its number, and the ID of its chain's folder
	pointAttribute    = "trusted.lunar.point"   // of a stub: the name of its chain's folder
	damageAttribute   = "trusted.lunar.damaged" // of a stub: one of the reasons in verdict.go
	overflowAttribute = "trusted.lunar.seal"    // of an overflow folder: see overflow.go
	deletedAttribute  = "trusted.lunar.deleted" // of an overflow folder: a user has deleted the image
	maxAttribute      = 256
)

func chainName(id protocol.ImageID) string { return fmt.Sprintf("%016x", uint64(id)) }

// BasePath returns the path of the link that an image's chain has to it.
func BasePath(id protocol.ImageID) string { return Folder + "/" + chainName(id) + "/" + baseName }

func parseChainName(name string) (id protocol.ImageID, ok bool) {
	_, err := fmt.Sscanf(name, "%x", &id)
	return id, err == nil && chainName(id) == name
}

// maxNumber keeps sums of layer numbers from overflowing.
const maxNumber = 1 << 62

// layer describes one file of saved data.
type layer struct {
	first, last int64
	span        int64
	writer      *Writer // that adds to it; nil once it is sealed
}

func (l layer) active() bool { return l.writer != nil }

func (l layer) name() string { return fmt.Sprintf("layer-%d-%d-%d", l.first, l.last, l.span) }

func parseLayerName(name string) (l layer, ok bool) {
	_, err := fmt.Sscanf(name, "layer-%d-%d-%d", &l.first, &l.last, &l.span)
	return l, err == nil && l.name() == name && 0 <= l.first && l.first <= l.last && l.last < maxNumber &&
		0 <= l.span && l.span <= layout.MaxSize && l.span%layout.Sector == 0
}

func pointName(number int64, stub protocol.ImageID) string {
	return fmt.Sprintf("point-%d-%016x", number, uint64(stub))
}

func parsePointName(name string) (number int64, stub protocol.ImageID, ok bool) {
	_, err := fmt.Sscanf(name, "point-%d-%x", &number, &stub)
	return number, stub, err == nil && pointName(number, stub) == name && 0 <= number && number < maxNumber
}

// record is what a chain's folder stores. It is small enough for the inode and has a fixed length, so XFS
// replaces it in one transaction.
type record struct {
	next  int64 // the number of the next layer
	token string
	seal  seal
}

// seal is the state of base that Lunar has left.
type seal struct{ modified, size int64 }

// liftedSeal matches any state.
var liftedSeal = seal{size: -1}

func (r record) String() string {
	return fmt.Sprintf("%019d %s %020d %020d", r.next, r.token, r.seal.modified, r.seal.size)
}

func parseRecord(text string) (r record, ok bool) {
	_, err := fmt.Sscanf(text, "%d %s %d %d", &r.next, &r.token, &r.seal.modified, &r.seal.size)
	return r, err == nil && r.String() == text && 0 <= r.next && r.next < maxNumber
}

// status is the rest of what a chain's folder stores, also with a fixed length. Release 0.8 keeps the record but not the
// status, so the change time and the digest count only while the volume has the same generation.
type status struct {
	generation string
	changed    int64  // the change time of base, which completes the seal
	deleted    bool   // a user has removed the image's name
	digest     uint64 // of base; 0 if it may have changed since
}

func (s status) String() string {
	deleted := 0
	if s.deleted {
		deleted = 1
	}
	return fmt.Sprintf("%s %016x %d %016x", s.generation, uint64(s.changed), deleted, s.digest)
}

func parseStatus(text string) (s status, ok bool) {
	var changed uint64
	_, err := fmt.Sscanf(text, "%s %x %t %x", &s.generation, &changed, &s.deleted, &s.digest)
	s.changed = int64(changed)
	return s, err == nil && s.String() == text
}

func placeText(number int64, folder protocol.ImageID) string {
	return fmt.Sprintf("%d %016x", number, uint64(folder))
}

func parsePlace(text string) (number int64, folder protocol.ImageID, ok bool) {
	_, err := fmt.Sscanf(text, "%d %x", &number, &folder)
	return number, folder, err == nil && placeText(number, folder) == text && 0 <= number && number < maxNumber
}

// bitmapLayout gives the place of a layer's bitmap of holes. A page is one block of that bitmap.
type bitmapLayout struct{ block, span int64 }

// pageSpan returns how many bytes of the image one page covers.
func (g bitmapLayout) pageSpan() int64 { return 8 * g.block * g.block }

func (g bitmapLayout) pages() int64 { return (g.span + g.pageSpan() - 1) / g.pageSpan() }

// pageAt returns the page that covers an offset of the image.
func (g bitmapLayout) pageAt(off int64) int64 { return off / g.pageSpan() }

// covered returns the range of the image that a page covers.
func (g bitmapLayout) covered(page int64) layout.Range {
	return layout.Range{Off: page * g.pageSpan(), Len: g.pageSpan()}.Intersect(layout.Range{Len: g.span})
}

// offsetOf returns where the layer's file has a page.
func (g bitmapLayout) offsetOf(page int64) int64 { return g.pages()*g.pageSpan() + page*g.block }

func (g bitmapLayout) fileSize() int64 { return g.offsetOf(g.pages()) }

// setHoles sets the bits of r, which one page covers, in the content of that page.
func (g bitmapLayout) setHoles(content []byte, r layout.Range) {
	first := r.Off % g.pageSpan() / g.block
	for bit := first; bit < first+r.Len/g.block; bit++ {
		content[bit/8] |= 1 << (bit % 8)
	}
}

// holeRun reports whether the bit for off is set in the content of its page, and up to where, at most end, that stays so.
func (g bitmapLayout) holeRun(content []byte, off, end int64) (hole bool, runEnd int64) {
	covered := g.covered(g.pageAt(off))
	isSet := func(bit int64) bool { return content[bit/8]&(1<<(bit%8)) != 0 }
	bit := (off - covered.Off) / g.block
	hole = isSet(bit)
	end = min(end, covered.End())
	for covered.Off+bit*g.block < end && isSet(bit) == hole {
		if b := content[bit/8]; b == 0 || b == 0xff {
			bit |= 7 // the rest of the byte is the same
		}
		bit++
	}
	return hole, min(end, covered.Off+bit*g.block)
}
