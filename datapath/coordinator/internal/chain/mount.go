package chain

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// Digests prove nothing if a repair has discarded the log: the disk may then show an earlier state of a chain, with the
// digests of that state, while base has been overwritten since. So digests count only if the last mount ended cleanly.
// That fact must not depend on the log. It is the content of a data block, which each mount overwrites in place before
// it changes an image (Validated).

// Files of the volume.
const (
	volumeMarker = filesystem.HiddenFolder + "/" + markerName // tells in one read whether the chains need validation
	cleanEndFile = filesystem.HiddenFolder + "/clean-end"
)

// cleanEndBlocks returns whole blocks that begin with text.
func (s *Store) cleanEndBlocks(text string) []byte {
	blocks := filesystem.AlignedBuffer(int(layout.Range{Len: int64(len(text)) + 1}.Align(s.fs.BlockSize()).Len))
	copy(blocks, text)
	return blocks
}

// IsMarkedUnrepaired reports whether the volume's marker proves that no repair has written since the last mount.
func IsMarkedUnrepaired(fs *filesystem.Mount) bool {
	var repaired bool
	err := Retry(func() (err error) {
		repaired, err = fs.RepairedSince(volumeMarker)
		return err
	})
	return err == nil && !repaired
}

// ShowsRepair reports whether the markers show a repair, for a volume that is not IsMarkedUnrepaired. A volume of release
// 0.8 has only the markers of its chains.
func (s *Store) ShowsRepair() bool {
	markers := []string{volumeMarker}
	for _, id := range s.IDs() {
		markers = append(markers, s.newChain(id).pathOf(markerName))
	}
	unreadable := false
	for _, marker := range markers {
		repaired, err := s.fs.RepairedSince(marker)
		if err == nil {
			return repaired
		}
		unreadable = unreadable || !isAbsent(err)
	}
	s.historyUnknown = unreadable
	return !unreadable && len(markers) > 1
}

// EndedCleanly reports whether the last mount, which had that generation, has recorded its end. It must be called before
// a chain is loaded.
func (s *Store) EndedCleanly(generation string) bool {
	var content []byte
	read := func(f *os.File) error {
		st, err := f.Stat()
		if err != nil {
			return err
		}
		content = filesystem.AlignedBuffer(int(min(st.Size(), maxCleanEnd)))
		return filesystem.ReadPadded(f, content, 0)
	}
	if generation == "" || Retry(func() error { return s.withCleanEnd(0, read) }) != nil {
		return false
	}
	end, ok := parseCleanEnd(string(content))
	if !ok || end.generation != generation {
		return false
	}
	s.summaries = end.chains
	return true
}

func (s *Store) withCleanEnd(flags uint64, use func(*os.File) error) error {
	f, err := s.fs.Open(cleanEndFile, unix.O_RDWR|unix.O_DIRECT|flags, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	return use(f)
}

// Begin durably withdraws the record of the clean end. No image may change before it has succeeded. After a crash before
// that, the next mount repeats the validation.
func (s *Store) Begin() error {
	var f *os.File
	open := func() (err error) {
		if f, err = s.fs.Open(cleanEndFile, unix.O_RDWR|unix.O_DIRECT, 0); isAbsent(err) {
			return nil
		}
		return err
	}
	if s.Empty() || Retry(open) != nil || f == nil {
		return nil // a discarded log, which alone could revive this record, ends the trust by itself
	}
	defer func() { _ = f.Close() }()
	if st, err := f.Stat(); err == nil && st.Size() == 0 {
		return nil // the volume was too full for its block
	}
	if err := filesystem.WriteFull(int(f.Fd()), s.cleanEndBlocks(""), 0, true); err != nil {
		return fmt.Errorf("record the mount in %s: %w", cleanEndFile, err)
	}
	return nil
}

// MarkVolume sets the volume's repair marker, unless its recovery may be incomplete. It is durable with the
// next commit.
func (s *Store) MarkVolume() error {
	if s.frozen.Load() || s.historyUnknown || s.stubsLost.Load() {
		return nil
	}
	if err := s.fs.MkdirAll(filesystem.HiddenFolder); err != nil {
		return err
	}
	return s.setMarker(volumeMarker)
}

func (s *Store) setMarker(p string) error {
	if err := s.fs.SetRepairMarker(p); err != nil {
		return err
	}
	return s.withFile(p, func(f *os.File) error { return filesystem.SetOrigin(f, p) })
}

// PrepareForRepair loads all chains, and has the kernel read the extent maps that End will need. Images stay in use.
func (s *Store) PrepareForRepair(ctx context.Context) error {
	err := s.loadAll()
	for _, ch := range s.loadedChains() {
		ch.mu.Lock()
		layers, needsBase := ch.layers, ch.hasBase && ch.status.digest == 0
		ch.mu.Unlock()
		await := func(f *os.File) error { return s.host.AwaitMap(ctx, f) }
		if needsBase {
			err = errors.Join(err, s.withFile(ch.pathOf(baseName), await))
		}
		for _, l := range layers {
			err = errors.Join(err, s.withFile(ch.pathOf(l.name()), func(f *os.File) error {
				if _, digest, err := storedDigest(ch.folderID, f, l); digest != "" || err != nil {
					return err
				}
				return await(f)
			}))
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return err
}

// End makes the digests that are missing, as far as the policy allows, and then records the clean end. All Writers are
// closed, and no other call follows.
func (s *Store) End(policy DigestPolicy) error {
	if s.Empty() || s.historyUnknown && !s.allLoaded.Load() {
		return nil
	}
	var err error
	for _, ch := range s.loadedChains() {
		if policy.Step() != nil {
			break
		}
		layersErr := ch.digestLayers(policy)
		err = errors.Join(err, layersErr, ch.digestBase(policy))
	}
	end := cleanEnd{generation: s.Generation(), chains: s.summarize()}
	record := func(f *os.File) error {
		_ = filesystem.SetOrigin(f, cleanEndFile)
		if err := filesystem.SyncFile(f); err != nil { // this commits the digests too
			return err
		}
		return filesystem.WriteFull(int(f.Fd()), s.cleanEndBlocks(end.String()), 0, true)
	}
	return errors.Join(err, s.fs.WithReserve(func() error { return s.withCleanEnd(unix.O_CREAT, record) }))
}

// RemoveCleanEnd removes the record that a volume needs only while it has chains.
func (s *Store) RemoveCleanEnd() error {
	return s.fs.RemoveAll(cleanEndFile)
}
