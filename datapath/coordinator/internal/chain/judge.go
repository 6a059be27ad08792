package chain

import (
	"cmp"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// chainVerdict says which points of a chain cannot be trusted. A point needs base and all layers from its number on.
type chainVerdict struct {
	all        string // the reason for every point, if there is one
	wholeFrom  int64  // older points need a layer that is missing
	intactFrom int64  // older points need a layer that a repair has changed
	provenFrom int64  // older points need a layer that has no digest
}

// of returns the reason for the point with that number, or "" if it is good. Harm takes precedence over doubt.
func (v chainVerdict) of(number int64) string {
	switch {
	case number < v.wholeFrom:
		return fileLost
	case number < v.intactFrom:
		return layerChanged
	case v.all == "" && number < v.provenFrom:
		return noDigest
	}
	return v.all
}

// judge decides what has happened to a chain since Lunar last had it, and marks the stubs accordingly. A failed read
// yields an error, and never a verdict. The caller holds mu.
func (ch *chain) judge(found *storedChain) error {
	repaired, err := ch.store.fs.RepairedSince(ch.pathOf(markerName))
	if err != nil && !isAbsent(err) {
		return err
	}
	ch.marked = err == nil && !repaired
	v := chainVerdict{all: ch.checkSeal(found), wholeFrom: wholeFrom(found.layers, found.next())}
	if !ch.marked && len(found.points) > 0 {
		if err := ch.validate(found, &v); err != nil {
			return err
		}
	}
	namesIntact := ch.marked && found.record.token == ch.store.Token()
	for _, p := range found.points {
		reason := v.of(p.number)
		if reason == fileLost && ch.store.frozen.Load() {
			reason = notFound
		}
		if reason != "" || !namesIntact {
			if err := p.withStub(func(stub *os.File) error { return p.restore(stub, reason, namesIntact) }); err != nil {
				return err
			}
		}
	}
	ch.foreign = found.status.generation != ch.store.Generation()
	ch.status = ch.inheritStatus(found, namesIntact)
	return nil
}

// checkSeal returns the reason that applies to all points whether or not there was a repair.
func (ch *chain) checkSeal(found *storedChain) string {
	base := found.base
	switch {
	case found.base.ID == 0:
		return fileLost
	case !found.hasRecord:
		return recordLost
	case found.record.token != ch.store.Token():
		return tokenChanged
	case ch.overflow.exists && !ch.continuesSeal(found):
		return changedUnreadable
	case ch.overflow.exists || found.record.seal == liftedSeal:
		return ""
	case found.record.seal != seal{base.Modified, base.Size}:
		return changedOutside
	case found.replaced && found.status.deleted: // its return from lost+found has changed its time
		return ""
	case found.status.generation == ch.store.Generation() && found.status.changed != base.Changed:
		return touchedOutside
	}
	return ""
}

// validate compares the files of a repaired chain with their digests (Validated). It reads all their extent maps.
func (ch *chain) validate(found *storedChain, v *chainVerdict) error {
	last, endedCleanly := ch.store.summaries[ch.id]
	for _, l := range slices.Backward(found.layers) {
		state, err := ch.checkLayer(cmp.Or(last.folderID, ch.folderID), l)
		if err != nil {
			return err
		}
		if state == digestDiffers {
			v.intactFrom = l.last + 1
			break
		}
		if state == digestMissing {
			v.provenFrom = max(v.provenFrom, l.last+1)
		}
	}
	if v.all != "" {
		return nil
	}
	known := last.status // a validation that a crash has interrupted may have withdrawn the digest in the folder
	if !endedCleanly || known.generation != ch.store.Generation() || known.digest == 0 || ch.overflow.exists {
		v.all = noDigest
		return nil
	}
	p := ch.pathOf(baseName)
	if found.unlinked != nil {
		p = found.base.Path
	}
	return ch.store.withFile(p, func(base *os.File) error {
		digest, err := ch.store.digestOf(base, func() error { return nil })
		if digest != known.digest { // the layers may have all that has changed, so this proves no harm
			v.all = imageRepaired
		}
		return err
	})
}

// inheritStatus returns the status with which this mount begins.
func (ch *chain) inheritStatus(found *storedChain, namesIntact bool) status {
	s := found.status
	resized := found.record.seal.size != found.base.Size
	if s.generation != ch.store.Generation() || !ch.marked || ch.overflow.exists || resized {
		s.digest = 0
	}
	// Release 0.8 and an administrator's rm keep no record, but without a repair only an unlink takes a name away. An
	// unlink also alters the change time, which tells it from an earlier repair whose rescue of base has failed.
	byOthers := s.generation != ch.store.Generation() || ch.checkSeal(found) == touchedOutside
	if byOthers && namesIntact && ch.isNameless(found.base) {
		s.deleted = true
	}
	s.generation = ch.store.Generation()
	return s
}

// isNameless reports whether base has no name but those in its chain and in the trash.
func (ch *chain) isNameless(base protocol.File) bool {
	return base.Links == 1 || base.Links == 2 && ch.store.fs.IsTrashed(ch.id)
}

func (p *point) withStub(use func(stub *os.File) error) error {
	return p.chain.store.fs.WithFile(p.path(), unix.O_PATH, use)
}

// restore marks a stub with the reason, if there is one. Unless the names are intact, it also gives the stub back what a
// repair may have taken, so that no cleanup mistakes its snapshot for a deleted one (NamesFirst).
func (p *point) restore(stub *os.File, reason string, namesIntact bool) error {
	if err := markStub(stub, reason); err != nil || namesIntact {
		return err
	}
	chainName, err := attribute(stub, pointAttribute)
	if err != nil {
		return err
	}
	if chainName == "" {
		if err := markStub(stub, verdictLost); err != nil { // the stub may have had the only record of its damage
			return err
		}
		if err := p.describe(stub); err != nil {
			return err
		}
	}
	st, err := filesystem.DescribeAt(stub, "", "")
	if err != nil || st.Links > 1 {
		return err
	}
	return p.rescue(stub)
}

// markStub records a reason, unless it is empty. A stub keeps its first reason, except that harm replaces doubt.
func markStub(stub *os.File, reason string) error {
	if reason == "" {
		return nil
	}
	before, err := attribute(stub, damageAttribute)
	if err != nil || before != "" && (!IsUnverified(before) || IsUnverified(reason)) {
		return err
	}
	return setAttribute(stub, damageAttribute, reason)
}
