package catalog

import (
	"errors"
	"fmt"
	"os"
	"path"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// An unfinished snapshot takes what it lacks from its source, so it is wrong if another program has changed the source.
// A seal detects that. It is an attribute of sourceFolder, named after the snapshot's file, with the source's change time.
// Lunar writes a sealed source without changing that time, and removes the seal during any other change. A crash may
// leave a source without a seal, which is accepted.

// sourceSeals tracks the seals of one term.
type sourceSeals struct {
	mu       sync.Mutex // guards the fields below, and is held while seals are written
	epoch    uint64
	sourceOf map[protocol.ImageID]protocol.ImageID // by the ID of the snapshot's file
	changes  map[protocol.ImageID]int              // running calls of Unsealed, by source
}

func sealName(link string) string {
	return "trusted.lunar.seal." + strings.TrimSuffix(path.Base(link), hiddenSuffix)
}

func sealText(epoch uint64, changed int64) string { return fmt.Sprintf("%d %d", epoch, changed) }

// SealSource seals the source that KeepSource has kept for a snapshot's file, in the term of that epoch. It is durable
// with the next commit.
func (ss *SnapshotStore) SealSource(source, target protocol.ImageID, epoch uint64) error {
	seals := &ss.seals
	seals.mu.Lock()
	defer seals.mu.Unlock()
	seals.epoch = epoch
	seals.sourceOf[target] = source
	if seals.changes[source] > 0 {
		return ss.removeSeal(sourceLink(target)) // the change seals it when it ends
	}
	return ss.writeSeal(target)
}

// CheckSeal reports whether the source of a snapshot's file has a seal, and whether another program has changed it. A
// seal counts only if it is not older than the previous term, because release 0.8 changes sources without regard to
// seals. That term's epoch is 0 if it is not known.
func (ss *SnapshotStore) CheckSeal(target protocol.ImageID, previous uint64) (sealed, broken bool, err error) {
	err = ss.withSource(target, func(folder *os.File, source protocol.File) error {
		epoch, changed, found, err := readSeal(folder, sourceLink(target))
		sealed = found
		broken = sealed && epoch >= previous && changed != source.Changed
		return err
	})
	return sealed, broken, err
}

func readSeal(folder *os.File, link string) (epoch uint64, changed int64, found bool, err error) {
	buf := make([]byte, 64)
	n, err := filesystem.GetXattr(folder, sealName(link), buf)
	if err != nil {
		return 0, 0, false, unlessUnset(err)
	}
	_, parseErr := fmt.Sscanf(string(buf[:n]), "%d %d", &epoch, &changed)
	return epoch, changed, parseErr == nil, nil
}

// CarrySeals passes the seals that count on to the term of that epoch, before the volume records that term. Otherwise a
// crash between that record and CheckSeal would void a broken seal. It is durable with the next commit. From then on
// Unsealed keeps the intact seals, since the mount's own cleanup may remove a link to a source.
func (ss *SnapshotStore) CarrySeals(previous, epoch uint64) error {
	folder, err := ss.fs.OpenDir(sourceFolder)
	if err != nil {
		return unlessAbsent(err)
	}
	defer func() { _ = folder.Close() }()
	names, failure := folder.Readdirnames(-1)
	for _, name := range names {
		sealedIn, changed, found, err := readSeal(folder, name)
		if found && sealedIn >= previous {
			err = ss.carrySeal(folder, name, epoch, changed)
		}
		failure = errors.Join(failure, err)
	}
	return failure
}

func (ss *SnapshotStore) carrySeal(folder *os.File, name string, epoch uint64, changed int64) error {
	source, err := filesystem.DescribeAt(folder, name, "")
	if target, ok := targetOf(name); ok && err == nil && source.Changed == changed {
		return ss.SealSource(source.ID, target, epoch)
	}
	return unix.Fsetxattr(int(folder.Fd()), sealName(name), []byte(sealText(epoch, changed)), 0)
}

// targetOf is the inverse of sourceLink.
func targetOf(link string) (target protocol.ImageID, ok bool) {
	_, err := fmt.Sscanf(path.Base(link), "%x", &target)
	return target, err == nil
}

// Unsealed runs a change that alters the change time of a file, which may be a sealed source.
func (ss *SnapshotStore) Unsealed(source protocol.ImageID, change func() error) error {
	err := ss.countChange(source, 1, func(target protocol.ImageID) error { return ss.removeSeal(sourceLink(target)) })
	if err == nil {
		err = change()
	}
	_ = ss.countChange(source, -1, ss.writeSeal) // a source without a seal is accepted
	return err
}

// countChange adds delta to the running changes of a source. At the start of the first and at the end of the last, it
// calls update for each seal of that source.
func (ss *SnapshotStore) countChange(source protocol.ImageID, delta int, update func(protocol.ImageID) error) (err error) {
	seals := &ss.seals
	seals.mu.Lock()
	defer seals.mu.Unlock()
	seals.changes[source] += delta
	if seals.changes[source] == 0 {
		delete(seals.changes, source)
	} else if delta < 0 {
		return nil
	}
	for target, sealed := range seals.sourceOf {
		if sealed == source {
			err = errors.Join(err, update(target))
		}
	}
	return err
}

// forgetSeal removes the seal of a link that is about to be released.
func (ss *SnapshotStore) forgetSeal(link string) error {
	seals := &ss.seals
	seals.mu.Lock()
	defer seals.mu.Unlock()
	if target, ok := targetOf(link); ok {
		delete(seals.sourceOf, target)
	}
	return ss.removeSeal(link)
}

func (ss *SnapshotStore) writeSeal(target protocol.ImageID) error {
	return ss.withSource(target, func(folder *os.File, source protocol.File) error {
		text := sealText(ss.seals.epoch, source.Changed)
		return unix.Fsetxattr(int(folder.Fd()), sealName(sourceLink(target)), []byte(text), 0)
	})
}

func (ss *SnapshotStore) removeSeal(link string) error {
	folder, err := ss.fs.OpenDir(sourceFolder)
	if err != nil {
		return unlessAbsent(err)
	}
	defer func() { _ = folder.Close() }()
	return unlessUnset(filesystem.RemoveXattr(folder, sealName(link)))
}

func (ss *SnapshotStore) withSource(target protocol.ImageID, use func(folder *os.File, source protocol.File) error) error {
	folder, err := ss.fs.OpenDir(sourceFolder)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	source, err := filesystem.DescribeAt(folder, path.Base(ss.linkOf(target)), "")
	if err != nil {
		return err
	}
	return use(folder, source)
}
