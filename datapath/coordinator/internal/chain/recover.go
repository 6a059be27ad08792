package chain

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A repair moves a file to lost+found only if the file has lost all its names. An image and a stub have two names, so
// the repair just lowers their link count. The functions in this file put the missing name back (NamesFirst).

// maxValidations bounds the chains that are validated at once. Each has one request at the disk.
const maxValidations = 16

// RelinkStubs follows a repair, before any other use of the chains. It links the stubs in the folders that have lost
// their points, and makes the chains that have lost all their files but base.
func (s *Store) RelinkStubs(folders ...string) (err error) {
	for _, folder := range folders {
		if relinkErr := Retry(func() error { return s.relinkStubs(folder) }); relinkErr != nil {
			s.Freeze()
			err = fmt.Errorf("look for the snapshots of repaired chains: %w", relinkErr)
		}
	}
	return err
}

// Recover durably validates all chains. A chain that cannot be read is validated by its first successful load. The
// caller then restores the stubs in lost+found.
func (s *Store) Recover() error {
	s.recovering.Store(true)
	defer s.recovering.Store(false)
	var all errgroup.Group
	all.SetLimit(maxValidations)
	for _, id := range s.IDs() {
		all.Go(func() error { return Retry(func() error { return s.loadAndRescue(id) }) })
	}
	err := all.Wait()
	// Begin does not go through the log. After a crash, a chain whose marker is not durable would lack its summary.
	return errors.Join(err, s.fs.Sync())
}

// Freeze keeps this mount from freeing anything, because a file that a chain needs may not have been found.
func (s *Store) Freeze() { s.frozen.Store(true) }

func (s *Store) loadAndRescue(id protocol.ImageID) error {
	ch, err := s.lock(id)
	if ch == nil {
		return err
	}
	defer ch.mu.Unlock()
	return ch.rescueBase()
}

func (s *Store) relinkStubs(folder string) error {
	if err := s.completeList(); err != nil {
		return err
	}
	files, err := s.fs.Walk(folder)
	if isAbsent(err) {
		err = nil
	}
	for _, file := range files {
		if relinkErr := s.withFile(file.Path, s.relinkStub); relinkErr != nil {
			err = relinkErr
		}
	}
	return err
}

// relinkStub gives a stub that has only its snapshot's name its link in the chain again.
func (s *Store) relinkStub(stub *os.File) error {
	st, statErr := filesystem.DescribeAt(stub, "", "")
	name, nameErr := attribute(stub, pointAttribute)
	place, placeErr := attribute(stub, placeAttribute)
	if err := errors.Join(statErr, nameErr, placeErr); err != nil || name == "" || st.Links > 1 {
		return err
	}
	id, isName := parseChainName(name)
	number, folderID, ok := parsePlace(place)
	if !isName || !ok {
		return markStub(stub, fileLost) // for good: the image may get a new chain
	}
	ch, err := s.findOrMake(id)
	if err != nil {
		return err
	}
	folder, err := ch.describe(".")
	if err != nil {
		return err
	}
	repaired, err := s.fs.RepairedSince(ch.pathOf(markerName))
	if err != nil && !isAbsent(err) {
		return err
	}
	sameChain := folderID == folder.ID || folderID == s.summaries[id].folderID
	if validated := err == nil && !repaired; validated || !sameChain {
		if err := markStub(stub, recordLost); err != nil {
			return err
		}
	}
	return ch.linkWithReserve(stub, pointName(number, st.ID))
}

// findOrMake returns the chain of an image, without loading it.
func (s *Store) findOrMake(id protocol.ImageID) (*chain, error) {
	if ch := s.find(id); ch != nil {
		return ch, nil
	}
	ch := s.newChain(id)
	if err := s.fs.WithReserve(func() error { return s.fs.MkdirAll(ch.folder) }); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.chains[id] = ch
	return ch, nil
}

// findImage returns a path of the file with that ID, or "" if the volume does not have it.
func (s *Store) findImage(id protocol.ImageID) (string, error) {
	var unreadable error
	for _, folder := range []string{".", filesystem.LostAndFound} {
		files, err := s.fs.Walk(folder)
		if err != nil && !isAbsent(err) {
			return "", err
		}
		if i := slices.IndexFunc(files, func(f protocol.Stat) bool { return f.ID == id }); i >= 0 {
			return files[i].Path, nil
		}
		if i := slices.IndexFunc(files, func(f protocol.Stat) bool { return f.ID == 0 }); i >= 0 {
			unreadable = fmt.Errorf("its image may be in %s, which cannot be read: %w", files[i].Path, unix.EIO)
		}
	}
	return "", unreadable
}

// rescueBase puts an image that has lost its name without a recorded deletion where the repair would have put it
// without the chain (DeletionRecorded). The caller holds mu.
func (ch *chain) rescueBase() error {
	if !ch.hasBase || ch.status.deleted || ch.lifts.Load() > 0 {
		return nil
	}
	base, err := ch.store.fs.Open(ch.pathOf(baseName), unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer func() { _ = base.Close() }()
	st, err := filesystem.DescribeAt(base, "", "")
	if err != nil || st.Links > 1 {
		return err
	}
	suffix := ""
	if ch.foreign && ch.mayBeTrimmed() { // Until 0.10: release 0.8 trims a deleted image without any record
		suffix = protocol.IncompleteSuffix
	}
	return ch.whileLifted(func() error { return ch.store.linkAsLost(base, suffix) })
}

// mayBeTrimmed reports whether base has a hole where a layer has data. The caller holds mu.
func (ch *chain) mayBeTrimmed() bool {
	readers, err := ch.openReaders(ch.layers)
	if err != nil {
		return true
	}
	defer releaseAll(readers)
	errHole := errors.New("hole")
	return ch.store.withFile(ch.pathOf(baseName), func(base *os.File) error {
		for r := (layout.Range{Len: ch.baseSize}).Align(ch.store.fs.BlockSize()); r.Len > 0; {
			e, _, err := firstOf(readers, r, true)
			if err != nil {
				return err
			}
			if e.State == layout.Shared {
				if extents, _, err := filesystem.FirstExtents(base, e.Range(), 1); len(extents) == 0 {
					return errors.Join(errHole, err)
				}
			}
			r = from(r, e.End())
		}
		return nil
	}) != nil
}

// RecoveredName returns the name for the snapshot of a stub whose own name is unknown or taken.
func RecoveredName(stub protocol.ImageID) string { return recoveredPrefix + chainName(stub) }

const recoveredPrefix = "recovered-"

// IsRecoveredName reports whether a snapshot's name is a RecoveredName.
func IsRecoveredName(name string) bool {
	rest, hasPrefix := strings.CutPrefix(name, recoveredPrefix)
	_, isID := parseChainName(rest)
	return hasPrefix && isID
}

// rescue puts a stub that has lost its snapshot's name into lost+found, from where its origin leads back.
func (p *point) rescue(stub *os.File) error {
	origin, err := filesystem.Origin(stub)
	if err != nil {
		return err
	}
	if origin == "" {
		origin = protocol.SnapshotPath(RecoveredName(p.stub), chainName(p.chain.id))
		if err := filesystem.SetOrigin(stub, origin); err != nil {
			return err
		}
	}
	s := p.chain.store
	if !s.recovering.Load() { // only a mount without the volume's marker searches lost+found
		s.stubsLost.Store(true)
		if err := s.fs.RemoveAll(volumeMarker); err != nil {
			return err
		}
	}
	return s.LinkAsLost(stub)
}

// LinkAsLost durably gives f a name in lost+found, also on a full volume.
func (s *Store) LinkAsLost(f *os.File) error { return s.linkAsLost(f, "") }

func (s *Store) linkAsLost(f *os.File, suffix string) error {
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return err
	}
	p := path.Join(filesystem.LostAndFound, strconv.FormatUint(st.Ino, 10)+suffix)
	link := func() error {
		if err := s.fs.MkdirAll(filesystem.LostAndFound); err != nil {
			return err
		}
		err := unix.Linkat(unix.AT_FDCWD, filesystem.ProcPath(f), int(s.fs.Root().Fd()), p, unix.AT_SYMLINK_FOLLOW)
		if errors.Is(err, unix.EEXIST) {
			err = unix.Linkat(unix.AT_FDCWD, filesystem.ProcPath(f), int(s.fs.Root().Fd()),
				p+"."+protocol.NewKey().String(), unix.AT_SYMLINK_FOLLOW)
		}
		return err
	}
	if err := filesystem.UnlessLocked(f, func() error { return s.fs.WithReserve(link) }); err != nil {
		return err
	}
	return s.fs.SyncParent(p)
}

// describe records on a stub where it belongs, so that relinkStub can restore its link.
func (p *point) describe(stub *os.File) error {
	if err := setAttribute(stub, placeAttribute, placeText(p.number, p.chain.folderID)); err != nil {
		return err
	}
	return setAttribute(stub, pointAttribute, chainName(p.chain.id))
}

// describeOlderFiles gives the folder, the marker and the stubs of a chain of release 0.8 what a recovery needs. The
// folder's origin comes last, and shows that the work is done. The caller holds mu.
func (ch *chain) describeOlderFiles() error {
	if ch.described {
		return nil
	}
	return ch.store.withFile(ch.folder, func(folder *os.File) error {
		if origin, err := filesystem.Origin(folder); err != nil || origin != "" && !ch.foreign {
			ch.described = err == nil
			return err
		}
		for _, p := range ch.points {
			setPlace := func(stub *os.File) error {
				place := func() error { return setAttribute(stub, placeAttribute, placeText(p.number, ch.folderID)) }
				return filesystem.UnlessLocked(stub, place)
			}
			if err := p.withStub(setPlace); err != nil && !isAbsent(err) {
				return err
			}
		}
		setOrigin := func(f *os.File) error { return filesystem.SetOrigin(f, f.Name()) }
		if err := ch.store.withFile(ch.pathOf(markerName), setOrigin); err != nil && !isAbsent(err) {
			return err
		}
		err := setOrigin(folder)
		ch.described = err == nil
		return err
	})
}

// IsStaleLayer reports whether origin is that of a layer that must not return from lost+found. A good point of a chain
// that has been validated since the repair has all its layers. If it would read this one, the chain has lost its record
// and used the numbers again, and the point would get the data of an earlier time.
func IsStaleLayer(fs *filesystem.Mount, origin string) (bool, error) {
	folder := path.Dir(origin)
	l, isLayer := parseLayerName(path.Base(origin))
	if !isLayer || path.Dir(folder) != Folder {
		return false, nil
	}
	repaired, err := fs.RepairedSince(path.Join(folder, markerName))
	if repaired || isAbsent(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	names, err := fs.Names(folder)
	if err != nil {
		return false, err
	}
	damageOf := func(stub *os.File) (string, error) { return attribute(stub, damageAttribute) }
	for _, name := range names {
		if number, _, isPoint := parsePointName(name); !isPoint || number > l.last {
			continue
		}
		damage, err := fs.Query(path.Join(folder, name), unix.O_PATH, damageOf)
		if damage == "" {
			return err == nil, err
		}
	}
	return false, nil
}
