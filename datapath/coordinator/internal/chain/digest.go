package chain

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A repair writes no data block. If the log was replayed, it can therefore harm a file only by removing it or by changing
// its size or its extents. A digest covers those, including the addresses on the device.

// digestStep is the number of extents that a digest reads at once.
const digestStep = 4096

// digestOf returns the digest of f, which is never 0. It does not depend on how XFS splits a run of blocks, or on whether
// they are shared. It stops when step returns an error.
func (s *Store) digestOf(f *os.File, step func() error) (uint64, error) {
	st, err := filesystem.StatAt(int(f.Fd()), "", "")
	if err != nil {
		return 0, err
	}
	hash := fnv.New64a()
	add := func(run layout.Extent) {
		var fields [24]byte
		binary.LittleEndian.PutUint64(fields[0:], uint64(run.FileOff))
		binary.LittleEndian.PutUint64(fields[8:], uint64(run.DevOff))
		binary.LittleEndian.PutUint64(fields[16:], uint64(run.Len))
		_, _ = hash.Write(fields[:])
	}
	run := layout.Extent{FileOff: st.Size} // the first entry is the size
	for rest := (layout.Range{Len: st.Size}).Align(s.fs.BlockSize()); rest.Len > 0; {
		extents, front, err := filesystem.FirstExtents(f, rest, digestStep)
		if err != nil {
			return 0, filesystem.AsReadError(err)
		}
		for _, e := range extents {
			if e.State.Zero() {
				continue
			}
			if e = e.Clip(front.Off, front.End()); e.FileOff == run.End() && e.DevOff == run.DevOff+run.Len {
				run.Len += e.Len
				continue
			}
			add(run)
			run = e
		}
		if err := step(); err != nil {
			return 0, err
		}
		rest = from(rest, front.End())
	}
	add(run)
	return max(1, hash.Sum64()), nil
}

func (s *Store) withFile(p string, use func(*os.File) error) error {
	return s.fs.WithFile(p, unix.O_RDONLY, use)
}

// layerVersion identifies the state of a layer that its digest describes. Every write to a layer and every merge,
// also by a release that knows no digests, changes the version, and so withdraws the digest.
func layerVersion(folder protocol.ImageID, f *os.File, l layer) (string, error) {
	st, err := filesystem.DescribeAt(f, "", "")
	hash := fnv.New64a()
	fmt.Fprintln(hash, folder, l.name(), st.Modified)
	return fmt.Sprintf("%016x ", hash.Sum64()), err
}

// digestState is the result of comparing a file with its digest.
type digestState int

const (
	digestMissing digestState = iota
	digestMatches
	digestDiffers
)

// storedDigest returns the layer's version, and the digest of that version or "".
func storedDigest(folder protocol.ImageID, f *os.File, l layer) (version, digest string, err error) {
	if version, err = layerVersion(folder, f, l); err != nil {
		return "", "", err
	}
	text, err := attribute(f, digestAttribute)
	if len(text) > len(version) && text[:len(version)] == version {
		digest = text[len(version):]
	}
	return version, digest, err
}

func digestText(digest uint64) string { return fmt.Sprintf("%016x", digest) }

// checkLayer compares a layer with the digest that it got in that folder.
func (ch *chain) checkLayer(folder protocol.ImageID, l layer) (state digestState, err error) {
	err = ch.store.withFile(ch.pathOf(l.name()), func(f *os.File) error {
		_, want, err := storedDigest(folder, f, l)
		if want == "" {
			return err
		}
		got, err := ch.store.digestOf(f, func() error { return nil })
		if state = digestDiffers; digestText(got) == want {
			state = digestMatches
		}
		return err
	})
	return state, err
}

// DigestPolicy limits the work of making digests.
type DigestPolicy struct {
	// Admit reports whether the extent map of f may be read now.
	Admit func(f *os.File) bool
	// Step is called between the reads of a map, and ends the work with its error.
	Step func() error
}

// warmOnly is the policy of background work, which starts no long read of an extent map.
func (s *Store) warmOnly(ctx context.Context) DigestPolicy {
	return DigestPolicy{Admit: s.host.HasMap, Step: func() error { return s.host.Step(ctx) }}
}

// digestLayers gives each complete layer its origin and its digest. No merge is running.
func (ch *chain) digestLayers(policy DigestPolicy) (err error) {
	layers, _ := ch.layersFrom(0)
	done := make(map[layer]bool, len(layers))
	for _, l := range layers {
		if done[l] = ch.digested[l]; done[l] || l.active() {
			continue
		}
		if err := policy.Step(); err != nil {
			return err
		}
		layerErr := ch.store.withFile(ch.pathOf(l.name()), func(f *os.File) (err error) {
			done[l], err = ch.digestLayer(f, l, policy)
			return err
		})
		err = errors.Join(err, layerErr)
	}
	ch.digested = done
	return err
}

func (ch *chain) digestLayer(f *os.File, l layer, policy DigestPolicy) (done bool, err error) {
	version, stored, err := storedDigest(ch.folderID, f, l)
	if stored != "" || err != nil {
		return err == nil, err
	}
	if err := filesystem.SetOrigin(f, f.Name()); err != nil || !policy.Admit(f) {
		return false, err
	}
	digest, err := ch.store.digestOf(f, policy.Step)
	if err != nil {
		return false, err
	}
	err = filesystem.UnlessLocked(f, func() error { return setAttribute(f, digestAttribute, version+digestText(digest)) })
	return err == nil, err
}

// digestBase records the digest of base, unless it has one. No image is open for changes any more.
func (ch *chain) digestBase(policy DigestPolicy) error {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if !ch.hasBase || ch.status.digest != 0 {
		return nil
	}
	return ch.store.withFile(ch.pathOf(baseName), func(base *os.File) (err error) {
		if !policy.Admit(base) {
			return nil
		}
		if ch.status.digest, err = ch.store.digestOf(base, policy.Step); err != nil {
			return err
		}
		return ch.writeRecord()
	})
}

// noteInUse precedes writes to base. It withdraws the record of a deletion that a crash has interrupted. The caller
// holds mu.
func (ch *chain) noteInUse() {
	ch.status.deleted = false
	ch.forgetBaseDigest()
}

// forgetBaseDigest precedes changes of the extents of base. The caller holds mu.
func (ch *chain) forgetBaseDigest() {
	ch.status.digest = 0
	if ch.loaded {
		_ = ch.writeRecord() // an outdated digest can only leave the points unverified
	}
}
