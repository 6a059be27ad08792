package chain

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// A repair moves a file to lost+found only if the file has lost all its names. An image and a stub have two names, so
// the repair just lowers their link count. The functions in this file put the missing name back (NamesFirst).

// maxValidations bounds the chains that are validated at once. Each has one request at the disk.
const maxValidations = 16

// Recover follows a repair, before any other use of the chains. It links the stubs in the folders that have lost their
// points, and validates all chains. A chain that cannot be read is validated by its first successful load.
func (s *Store) Recover(folders ...string) error {
	for _, folder := range folders {
		if err := Retry(func() error { return s.relinkStubs(folder) }); err != nil {
			s.Freeze()
			return fmt.Errorf("look for the snapshots of repaired chains: %w", err)
		}
	}
	s.fs.CrashPoint("stubs relinked")
	var all errgroup.Group
	all.SetLimit(maxValidations)
	for _, id := range s.IDs() {
		all.Go(func() error { return Retry(func() error { return s.loadAndRescue(id) }) })
	}
	return all.Wait()
}

// Freeze keeps this mount from freeing anything, because a file that a chain needs may not have been found.
func (s *Store) Freeze() { s.frozen.Store(true) }

func (s *Store) loadAndRescue(id protocol.ImageID) error {
	ch, err := s.lock(id)
	if ch == nil {
		return err
	}
	defer ch.mu.Unlock()
	s.fs.CrashPoint("chain validated")
	return ch.rescueBase()
}

func (s *Store) relinkStubs(folder string) error {
	files, err := s.fs.Walk(folder)
	if err != nil && !isAbsent(err) {
		return err
	}
	for _, file := range files {
		if err := s.withFile(file.Path, s.relinkStub); err != nil {
			return err
		}
	}
	return nil
}

// relinkStub gives a stub that has only its snapshot's name its link in the chain again.
func (s *Store) relinkStub(stub *os.File) error {
	st, statErr := filesystem.DescribeAt(stub, "", "")
	name, nameErr := attribute(stub, pointAttribute)
	place, placeErr := attribute(stub, placeAttribute)
	if err := errors.Join(statErr, nameErr, placeErr); err != nil || name == "" || st.Links > 1 {
		return err
	}
	id, _ := parseChainName(name)
	number, folderID, ok := parsePlace(place)
	ch := s.find(id)
	if ch == nil || !ok {
		return markStub(stub, fileLost) // for good: the image may get a new chain
	}
	folder, err := ch.describe(".")
	if err != nil {
		return err
	}
	repaired, err := s.fs.RepairedSince(ch.pathOf(markerName))
	if err != nil && !isAbsent(err) {
		return err
	}
	if validated := err == nil && !repaired; validated || folder.ID != folderID {
		if err := markStub(stub, recordLost); err != nil {
			return err
		}
	}
	return ch.linkWithReserve(stub, pointName(number, st.ID))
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
	return ch.whileLifted(func() error { return ch.store.LinkAsLost(base) })
}

// rescue puts a stub that has lost its snapshot's name into lost+found, from where its origin leads back.
func (p *point) rescue(stub *os.File) error {
	origin, err := filesystem.Origin(stub)
	if err != nil {
		return err
	}
	if origin == "" {
		origin = protocol.SnapshotPath(fmt.Sprintf("recovered-%016x", uint64(p.stub)), chainName(p.chain.id))
		if err := filesystem.SetOrigin(stub, origin); err != nil {
			return err
		}
	}
	return p.chain.store.LinkAsLost(stub)
}

// LinkAsLost durably gives f a name in lost+found, also on a full volume.
func (s *Store) LinkAsLost(f *os.File) error {
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return err
	}
	p := path.Join(filesystem.LostAndFound, strconv.FormatUint(st.Ino, 10))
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
