package chain

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// chain is the state of one chain's folder.
type chain struct {
	store  *Store
	id     protocol.ImageID
	folder string

	assumed bool // the list of chains could not be read, so the folder need not exist

	dropped    atomic.Bool   // the folder is durably gone; set under mu
	generation atomic.Uint64 // counts the changes of layers; changed under mu
	lifts      atomic.Int32  // running calls of Unsealed; raised from 0 under mu

	digested map[layer]bool // belongs to Store.Clean, and after its last call to Store.End
	files    layerFiles

	mu        sync.Mutex // guards the fields below, and those of the points
	judged    bool       // the stubs bear this mount's verdict
	loaded    bool
	folderID  protocol.ImageID // does not change once the chain is loaded
	hasBase   bool
	baseSize  int64 // when it was last sealed
	marked    bool  // the repair marker is set
	foreign   bool  // a release that keeps no status has had the chain
	described bool  // see describeOlderFiles
	record    record
	status    status
	stored    storedSeal
	overflow  overflow
	layers    []layer // oldest first
	points    []*point
	trimmed   int64 // the number of the newest point when base was last trimmed, plus 1

	activeLostPoint bool // see Writer.LostItsPoint
}

// point is one snapshot of the chain's image.
type point struct {
	chain  *chain
	stub   protocol.ImageID
	number int64
	linked bool // the chain's folder has its link
	pins   int  // Views and a Pending, which keep it alive without its stub

	examined bool // damage has been read from the stub
	damage   string
}

func (ch *chain) pathOf(name string) string { return path.Join(ch.folder, name) }

func (p *point) path() string { return p.chain.pathOf(pointName(p.number, p.stub)) }

// addPoint enters a point. The caller holds mu.
func (ch *chain) addPoint(p *point) {
	ch.points = append(ch.points, p)
	ch.store.mu.Lock()
	defer ch.store.mu.Unlock()
	ch.store.points[p.stub] = p
}

// removePoint undoes addPoint. The caller holds mu.
func (ch *chain) removePoint(p *point) {
	ch.points = slices.DeleteFunc(ch.points, func(other *point) bool { return other == p })
	ch.store.mu.Lock()
	defer ch.store.mu.Unlock()
	if ch.store.points[p.stub] == p {
		delete(ch.store.points, p.stub)
	}
}

// unpin asks for a cleanup only if the pin may have held one up, because a cleanup opens every point of the chain.
func (p *point) unpin() {
	ch := p.chain
	ch.mu.Lock()
	p.pins--
	due := p.mayHaveEnded() || ch.isTrimDue()
	ch.mu.Unlock()
	if due {
		ch.store.host.CleanupDue(ch.id)
	}
}

// mayHaveEnded returns false only if the stub is certainly neither deleted nor detached. The caller holds mu.
func (p *point) mayHaveEnded() bool {
	if !p.linked || !p.examined {
		return true
	}
	st, err := p.chain.describe(pointName(p.number, p.stub))
	return err != nil || st.Links == 1
}

// setLayers replaces the list, which Views share. The caller holds mu.
func (ch *chain) setLayers(layers []layer) {
	ch.layers = layers
	ch.generation.Add(1)
}

// layersFrom returns the layers that a point of that number reads, and the generation of that list.
func (ch *chain) layersFrom(number int64) (layers []layer, generation uint64) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	layers = ch.layers
	for len(layers) > 0 && layers[0].last < number {
		layers = layers[1:]
	}
	return layers, ch.generation.Load()
}

// errDropped means that the chain's last point has ended.
var errDropped = errors.New("the snapshot chain is gone")

// addLayer durably makes the next layer for w, which is active until sealLayer.
func (ch *chain) addLayer(w *Writer) (*os.File, layer, error) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if ch.dropped.Load() {
		return nil, layer{}, errDropped
	}
	if ch.load() != nil {
		f, err := ch.addOverflowLayer(w)
		return f, layer{first: overflowNumber}, err
	}
	ch.noteInUse()
	l := layer{first: ch.record.next, last: ch.record.next, span: w.span}
	f, err := ch.createLayer(ch.pathOf(l.name()))
	if err != nil {
		return nil, l, err
	}
	ch.record.next++
	err = errors.Join(ch.writeRecord(), ch.prepareLayer(f, l))
	if err == nil { // else the empty layer stays, so that the numbers have no gap
		l.writer = w
	}
	ch.setLayers(append(slices.Clip(ch.layers), l))
	if err != nil {
		return nil, l, errors.Join(err, f.Close())
	}
	return f, l, nil
}

func (ch *chain) createLayer(p string) (*os.File, error) {
	f, err := ch.store.fs.Open(p, unix.O_CREAT|unix.O_EXCL|unix.O_RDWR|unix.O_DIRECT, 0o600)
	if err == nil {
		_ = filesystem.SetOrigin(f, p) // its digest brings another try
	}
	return f, err
}

// prepareLayer durably gives a layer's file its size, so that no write extends it.
func (ch *chain) prepareLayer(f *os.File, l layer) error {
	_, err := ch.store.fs.LimitCopyOnWrite(f) // an extent size hint of the folder would waste space
	return errors.Join(err, f.Truncate(ch.bitmapLayoutOf(l).fileSize()), filesystem.SyncFile(f))
}

func (ch *chain) bitmapLayoutOf(l layer) bitmapLayout {
	return bitmapLayout{block: ch.store.fs.BlockSize(), span: l.span}
}

// sealLayer records that nothing is added to a layer any more.
func (ch *chain) sealLayer(number int64) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if number == overflowNumber {
		ch.overflow.writer = nil
		number = ch.overflow.adoptedAs
	}
	layers := slices.Clone(ch.layers)
	for i := range layers {
		if layers[i].first == number {
			layers[i].writer = nil
		}
	}
	ch.setLayers(layers)
}

// setMarker sets the repair marker. The stubs that a repair has harmed are marked earlier in the log. The caller holds mu.
func (ch *chain) setMarker() error {
	err := ch.store.setMarker(ch.pathOf(markerName))
	ch.marked = err == nil
	return err
}

// describe describes an entry of the chain's folder.
func (ch *chain) describe(name string) (protocol.File, error) {
	describe := func(f *os.File) (protocol.File, error) { return filesystem.DescribeAt(f, "", name) }
	return ch.store.fs.Query(ch.pathOf(name), unix.O_PATH, describe)
}

// link gives f a name in the chain's folder.
func (ch *chain) link(f *os.File, name string) error {
	return ch.inFolder(func(folder int) error {
		return unix.Linkat(unix.AT_FDCWD, filesystem.ProcPath(f), folder, name, unix.AT_SYMLINK_FOLLOW)
	})
}

// linkWithReserve is link that also works on a full volume.
func (ch *chain) linkWithReserve(f *os.File, name string) error {
	return ch.store.fs.WithReserve(func() error { return ch.link(f, name) })
}

func (ch *chain) inFolder(change func(folder int) error) error {
	use := func(folder *os.File) error { return change(int(folder.Fd())) }
	return ch.store.fs.WithFile(ch.folder, unix.O_RDONLY|unix.O_DIRECTORY, use)
}

func setAttribute(f *os.File, name, value string) error {
	if err := unix.Setxattr(filesystem.ProcPath(f), name, []byte(value), 0); err != nil {
		return fmt.Errorf("set %s: %w", name, err)
	}
	return nil
}

// attribute returns "" if the file lacks the attribute, and "?" if the value is too long to be Lunar's.
func attribute(f *os.File, name string) (string, error) {
	buf := make([]byte, maxAttribute)
	n, err := filesystem.GetXattr(f, name, buf)
	switch {
	case errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EOPNOTSUPP):
		return "", nil
	case errors.Is(err, unix.ERANGE):
		return "?", nil
	case err != nil:
		return "", filesystem.AsReadError(fmt.Errorf("read %s: %w", name, err))
	}
	return string(buf[:n]), nil
}

// isAbsent reports whether an error proves that a path names nothing.
func isAbsent(err error) bool { return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) }
