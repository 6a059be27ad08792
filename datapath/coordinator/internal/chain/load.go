package chain

import (
	"cmp"
	"errors"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// storedChain is what a chain's folder holds on the disk.
type storedChain struct {
	points []*point
	layers []layer

	folderID protocol.ImageID
	stored   storedSeal // without what a summary has replaced
	replaced bool       // the record and the status are those of the summary

	record    record
	hasRecord bool
	status    status // the zero value if there is none

	overflowSeal []string

	base     protocol.File // its ID is 0 if the image is lost
	unlinked *os.File      // the image, if the folder has lost its link to it
}

// next returns the number of the next layer. A crash may have come between a layer and the record, and a repair may
// have dropped the record.
func (found *storedChain) next() int64 {
	next := found.record.next
	if n := len(found.layers); n > 0 {
		next = max(next, found.layers[n-1].last+1)
	}
	for _, p := range found.points {
		next = max(next, p.number)
	}
	return next
}

// load reads the chain's folder once, and marks the points that cannot be trusted before it records the present state
// (Sealed). After an error it can be repeated. The caller holds mu.
func (ch *chain) load() error {
	if ch.loaded {
		return nil
	}
	found, err := ch.readStored()
	if err != nil {
		return err
	}
	if found.unlinked != nil {
		defer func() { _ = found.unlinked.Close() }()
	}
	ch.folderID = found.folderID
	ch.stored = found.stored
	if !ch.judged {
		if err := ch.judge(found); err != nil {
			return err
		}
		ch.judged = true
	}
	ch.hasBase = found.base.ID != 0
	ch.baseSize = found.base.Size
	ch.record = record{next: found.next(), token: ch.store.Token(), seal: found.record.seal}
	if found.unlinked != nil {
		if err := ch.whileLifted(func() error { return ch.linkWithReserve(found.unlinked, baseName) }); err != nil {
			return err
		}
	}
	layers, err := ch.adoptOverflow(found.layers)
	if err != nil {
		return err
	}
	if err := ch.reseal(); err != nil {
		return err
	}
	ch.setLayers(layers)
	for _, p := range found.points {
		ch.addPoint(p)
	}
	ch.loaded = true
	ch.endOverflow()
	if !ch.marked && len(found.points) > 0 {
		_ = ch.setMarker() // else the next mount validates the chain again
	}
	return nil
}

// readTries bounds the attempts at a read whose failure would have lasting consequences.
const readTries = 3

// Retry calls read until it succeeds, at most readTries times.
func Retry(read func() error) (err error) {
	for range readTries {
		if err = read(); err == nil {
			break
		}
	}
	return err
}

func (ch *chain) readStored() (*storedChain, error) {
	if ch.overflow.exists || ch.assumed { // a repair may have removed the folder, or the image may never have had one
		if err := ch.store.fs.MkdirAll(ch.folder); err != nil {
			return nil, err
		}
	}
	folder, err := ch.store.fs.OpenDir(ch.folder)
	if err != nil {
		return nil, err
	}
	defer func() { _ = folder.Close() }()
	st, err := filesystem.StatAt(int(folder.Fd()), "", "")
	if err != nil {
		return nil, err
	}
	names, listErr := folder.Readdirnames(-1)
	recordText, recordErr := attribute(folder, recordAttribute)
	statusText, statusErr := attribute(folder, statusAttribute)
	if err := errors.Join(listErr, recordErr, statusErr); err != nil {
		return nil, err
	}
	found := &storedChain{folderID: st.ID}
	found.points, found.layers = ch.parseEntries(names)
	if r, ok := parseRecord(recordText); ok {
		found.record = r
		found.hasRecord = true
	}
	if s, ok := parseStatus(statusText); ok {
		found.status = s
	}
	found.stored = storedSeal{found.record, found.status}
	if last, ok := ch.store.summaries[ch.id]; ok && !found.hasRecord {
		found.record = last.record
		found.status = last.status
		found.hasRecord = true
		found.replaced = true
	}
	if ch.overflow.exists {
		if found.overflowSeal, err = ch.overflowSeal(); err != nil {
			return nil, err
		}
	}
	return found, ch.findBase(found)
}

// findBase describes the image. If the folder has lost its link, it searches the volume.
func (ch *chain) findBase(found *storedChain) error {
	base, err := ch.describe(baseName)
	if err == nil && base.ID == ch.id {
		found.base = base
	}
	if !isAbsent(err) {
		return err
	}
	if len(found.points) == 0 {
		return nil
	}
	p, err := ch.store.findImage(ch.id)
	if p == "" {
		return err
	}
	f, err := ch.store.fs.Open(p, unix.O_PATH, 0)
	if err != nil {
		return err
	}
	if found.base, err = filesystem.DescribeAt(f, "", p); err != nil {
		return errors.Join(err, f.Close())
	}
	found.base.Links++ // as if it had the link
	found.unlinked = f
	return nil
}

// parseEntries returns the points and the sorted layers. It leaves out a layer whose merge was complete.
func (ch *chain) parseEntries(names []string) (points []*point, layers []layer) {
	var all []layer
	for _, name := range names {
		if l, ok := parseLayerName(name); ok {
			all = append(all, l)
		} else if number, stub, ok := parsePointName(name); ok {
			points = append(points, &point{chain: ch, stub: stub, number: number, linked: true})
		}
	}
	slices.SortFunc(all, func(a, b layer) int { return cmp.Or(cmp.Compare(a.first, b.first), cmp.Compare(b.last, a.last)) })
	for _, l := range all {
		if len(layers) == 0 || l.first > layers[len(layers)-1].last {
			layers = append(layers, l)
		}
	}
	return points, layers
}

// wholeFrom returns the lowest number from which no layer is missing.
func wholeFrom(layers []layer, next int64) int64 {
	for _, l := range slices.Backward(layers) {
		if l.last+1 != next {
			break
		}
		next = l.first
	}
	return next
}
