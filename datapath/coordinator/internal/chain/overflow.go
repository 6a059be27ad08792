package chain

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// While a chain's folder cannot be read, its image is still written, and its old data is still saved: in layers of an
// overflow folder, which are numbered from 0. The first successful load appends them to the chain. No point begins
// meanwhile, so they follow all points. A read error that passes therefore costs nothing.
//
// The overflow folder continues the seal. It records the volume's generation, the state of the image before its first
// change, and the state after its last. If these do not lead from the chain's seal to the image, the points are
// unverified.

// overflowNumber stands for the number of an overflow layer in its Writer.
const overflowNumber = -1

// overflow is the state of a chain's overflow folder. The chain's mu guards it.
type overflow struct {
	exists    bool
	origin    string  // the generation and the first state; "" until this mount has checked the seal
	imagePath string  // where the image was last found
	writer    *Writer // of the newest overflow layer; may be nil
	adoptedAs int64   // the number that the newest adopted layer has got
}

func (ch *chain) overflowFolder() string { return path.Join(overflowFolder, chainName(ch.id)) }

// Words of an overflow folder's seal.
const (
	anyState      = "*"
	unknownOrigin = "? ?"
)

func stateText(modified, size, changed int64) string {
	return fmt.Sprintf("%x/%x/%x", modified, size, changed)
}

func stateOf(f protocol.File) string { return stateText(f.Modified, f.Size, f.Changed) }

// overflowSeal returns the words of the overflow folder's seal. It has none before the first change.
func (ch *chain) overflowSeal() (words []string, err error) {
	err = ch.store.withFile(ch.overflowFolder(), func(f *os.File) error {
		text, err := attribute(f, overflowAttribute)
		words = strings.Fields(text)
		return err
	})
	return words, err
}

// leadsTo reports whether only Lunar has changed the image since the overflow folder got that seal.
func (ch *chain) leadsTo(words []string, image protocol.File) bool {
	return len(words) == 3 && words[0] == ch.store.Generation() && (words[2] == anyState || words[2] == stateOf(image))
}

// continuesSeal reports whether only Lunar has changed the image of a chain with an overflow folder.
func (ch *chain) continuesSeal(found *storedChain) bool {
	sealed, words := found.record.seal, found.overflowSeal
	hasStatus := found.status.generation == ch.store.Generation()
	matches := func(state string) bool {
		want := stateText(sealed.modified, sealed.size, found.status.changed)
		return sealed == liftedSeal || state == want || !hasStatus && path.Dir(state) == path.Dir(want)
	}
	if len(words) == 0 {
		return hasStatus && matches(stateOf(found.base))
	}
	// A crash may have come between the adoption of the layers and the removal of their folder.
	return ch.leadsTo(words, found.base) && (matches(words[1]) || matches(stateOf(found.base)))
}

// liftOverflow makes the overflow folder, and lifts its seal. base may be nil. The caller holds mu.
func (ch *chain) liftOverflow(base *os.File) error {
	if !ch.overflow.exists {
		if err := ch.store.fs.MkdirAll(ch.overflowFolder()); err != nil {
			return err
		}
		ch.overflow.exists = true
		ch.store.host.CleanupDue(ch.id) // it repeats the load
	}
	if ch.overflow.origin == "" {
		ch.overflow.origin = ch.overflowOrigin(base)
	}
	return ch.writeOverflowSeal(anyState)
}

func (ch *chain) overflowOrigin(base *os.File) string {
	words, err := ch.overflowSeal()
	if base == nil || err != nil {
		return unknownOrigin
	}
	switch image, err := filesystem.DescribeAt(base, "", ""); {
	case err == nil && len(words) == 0:
		return ch.store.Generation() + " " + stateOf(image)
	case err == nil && ch.leadsTo(words, image):
		return words[0] + " " + words[1]
	}
	return unknownOrigin
}

func (ch *chain) writeOverflowSeal(state string) error {
	return ch.store.withFile(ch.overflowFolder(), func(f *os.File) error {
		return setAttribute(f, overflowAttribute, ch.overflow.origin+" "+state)
	})
}

// resealOverflow is reseal for a chain that is not loaded. After a failure the seal stays lifted. The caller holds mu.
func (ch *chain) resealOverflow(base *os.File) {
	if image, err := filesystem.DescribeAt(base, "", ""); err == nil && ch.lifts.Load() == 0 {
		_ = ch.writeOverflowSeal(stateOf(image))
	}
}

// openImage opens the image without its chain's link, or returns nil. The caller holds mu.
func (ch *chain) openImage() *os.File {
	if there, _ := ch.store.fs.IsAt(ch.id, ch.overflow.imagePath); !there {
		ch.overflow.imagePath, _ = ch.store.findImage(ch.id)
	}
	if ch.overflow.imagePath == "" {
		return nil
	}
	f, _ := ch.store.fs.Open(ch.overflow.imagePath, unix.O_PATH, 0)
	return f
}

// liftUnreadable is lift for a chain that cannot be loaded. The caller holds mu, which it releases.
func (ch *chain) liftUnreadable(deleting bool, change func() error) error {
	base := ch.openImage() // without it, the points become unverified, and the image is kept
	if base != nil {
		defer func() { _ = base.Close() }()
	}
	err := ch.liftOverflow(base)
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
	err = ch.endLift(err)
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if !ch.loaded && base != nil {
		ch.resealOverflow(base)
	}
	return err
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
func (ch *chain) addOverflowLayer(w *Writer) (*os.File, error) {
	base := w.base
	if err := ch.liftOverflow(base); err != nil {
		return nil, err
	}
	// Until 0.10: a 0.8 coordinator ignores overflow layers, but distrusts the points of an image with another time.
	now := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Nsec: unix.UTIME_NOW}}
	if err := unix.UtimesNanoAt(unix.AT_FDCWD, filesystem.ProcPath(base), now, 0); err != nil {
		return nil, err
	}
	ch.resealOverflow(base)
	others, err := ch.overflowLayers()
	if err != nil {
		return nil, err
	}
	l := layer{span: w.span}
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
	ch.overflow.writer = w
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
	if len(layers) > 0 {
		layers[len(layers)-1].writer = ch.overflow.writer
	}
	return layers, nil
}

// endOverflow removes the empty overflow folder of a loaded chain. The caller holds mu.
func (ch *chain) endOverflow() {
	if ch.overflow.exists {
		ch.overflow.exists = Retry(func() error { return ch.store.fs.Remove(ch.overflowFolder(), unix.AT_REMOVEDIR) }) != nil
	}
}
