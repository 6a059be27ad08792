package chain

import (
	"cmp"
	"errors"
	"os"
	"path"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// While a chain's folder cannot be read, its image is still written, and its old data is still saved: in layers of an
// overflow folder, which are numbered from 0. The first successful load appends them to the chain. No point begins
// meanwhile, so they follow all points. A read error that passes therefore costs nothing.
//
// The seal cannot be kept meanwhile. A load in the same mount checks it against the state before the first change. Any
// later load finds the overflow folder, and leaves the points unverified.

// overflowNumber stands for the number of an overflow layer in its Writer.
const overflowNumber = -1

// overflow is the state of a chain's overflow folder. The chain's mu guards it.
type overflow struct {
	exists    bool
	before    protocol.File // the image before its first change, unless the ID is 0
	writing   bool          // the newest overflow layer has a Writer
	adoptedAs int64         // the number that the newest adopted layer has got
}

func (ch *chain) overflowFolder() string { return path.Join(overflowFolder, chainName(ch.id)) }

// beginOverflow durably makes the overflow folder. base may be nil. The caller holds mu.
func (ch *chain) beginOverflow(base *os.File) error {
	if ch.overflow.exists {
		return nil
	}
	if base != nil {
		var err error
		if ch.overflow.before, err = filesystem.DescribeAt(base, "", ""); err != nil {
			return err
		}
	}
	if err := ch.store.fs.MkdirAll(ch.overflowFolder()); err != nil {
		return err
	}
	ch.overflow.exists = true
	ch.store.host.CleanupDue(ch.id) // it repeats the load
	return nil
}

// liftUnreadable is lift for a chain that cannot be loaded. The caller holds mu, which it releases.
func (ch *chain) liftUnreadable(deleting bool, change func() error) error {
	var base *os.File // without it, the points become unverified, and the image is kept
	if deleting || !ch.overflow.exists {
		if p, _ := ch.store.findImage(ch.id); p != "" {
			base, _ = ch.store.fs.Open(p, unix.O_PATH, 0)
		}
	}
	if base != nil {
		defer func() { _ = base.Close() }()
	}
	err := ch.beginOverflow(base)
	if err == nil {
		ch.lifts.Add(1)
	}
	ch.mu.Unlock()
	if err != nil {
		return err
	}
	if err = change(); err == nil && deleting && base != nil {
		ch.recordLateDeletion(base)
	}
	return ch.endLift(err)
}

// recordLateDeletion follows the removal of a name during liftUnreadable. A failure only keeps the image.
func (ch *chain) recordLateDeletion(base *os.File) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if st, err := filesystem.DescribeAt(base, "", ""); err != nil || !ch.isNameless(st) {
		return
	}
	if ch.loaded {
		ch.status.deleted = true // endLift stores it
		return
	}
	_ = ch.store.withFile(ch.overflowFolder(), func(f *os.File) error { return setAttribute(f, deletedAttribute, "1") })
}

// addOverflowLayer is addLayer for a chain that cannot be loaded. The caller holds mu.
func (ch *chain) addOverflowLayer(base *os.File, span int64) (*os.File, error) {
	if err := ch.beginOverflow(base); err != nil {
		return nil, err
	}
	// Until 0.10: a 0.8 coordinator ignores overflow layers, but distrusts the points of an image with another time.
	now := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Nsec: unix.UTIME_NOW}}
	if err := unix.UtimesNanoAt(unix.AT_FDCWD, filesystem.ProcPath(base), now, 0); err != nil {
		return nil, err
	}
	others, err := ch.overflowLayers()
	if err != nil {
		return nil, err
	}
	l := layer{span: span}
	if len(others) > 0 {
		l.first = others[len(others)-1].last + 1
		l.last = l.first
	}
	f, err := ch.createLayer(path.Join(ch.overflowFolder(), l.name()))
	if err != nil {
		return nil, err
	}
	if err := ch.prepareLayer(f, l); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	ch.overflow.writing = true
	return f, nil
}

func (ch *chain) overflowLayers() (layers []layer, err error) {
	names, err := ch.store.fs.Names(ch.overflowFolder())
	for _, name := range names {
		if l, ok := parseLayerName(name); ok {
			layers = append(layers, l)
		}
	}
	slices.SortFunc(layers, func(a, b layer) int { return cmp.Compare(a.first, b.first) })
	return layers, err
}

// adoptOverflow moves the overflow layers into the chain's folder, and returns all layers. The caller holds mu.
func (ch *chain) adoptOverflow(layers []layer) ([]layer, error) {
	if !ch.overflow.exists {
		return layers, nil
	}
	waiting, err := ch.overflowLayers()
	if err != nil {
		return nil, err
	}
	err = ch.store.withFile(ch.overflowFolder(), func(f *os.File) error {
		deleted, err := attribute(f, deletedAttribute)
		ch.status.deleted = ch.status.deleted || deleted != ""
		return err
	})
	if err != nil {
		return nil, err
	}
	fs := ch.store.fs
	for _, l := range waiting {
		adopted := layer{first: ch.record.next, last: ch.record.next, span: l.span}
		from := path.Join(ch.overflowFolder(), l.name())
		if err := fs.WithReserve(func() error { return fs.RenameNew(from, ch.pathOf(adopted.name())) }); err != nil {
			return nil, err
		}
		ch.record.next++
		ch.overflow.adoptedAs = adopted.first
		layers = append(layers, adopted)
	}
	if ch.overflow.writing && len(layers) > 0 {
		layers[len(layers)-1].active = true
	}
	return layers, nil
}

// endOverflow removes the empty overflow folder of a loaded chain. The caller holds mu.
func (ch *chain) endOverflow() {
	if ch.overflow.exists {
		ch.overflow.exists = Retry(func() error { return ch.store.fs.Remove(ch.overflowFolder(), unix.AT_REMOVEDIR) }) != nil
	}
}
