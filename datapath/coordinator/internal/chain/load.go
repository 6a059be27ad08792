package chain

import (
	"cmp"
	"errors"
	"slices"

	"golang.org/x/sys/unix"
)

// Why a snapshot is damaged.
const (
	changedOutside = "its image was changed outside Lunar"
	tokenChanged   = "the volume was repaired, or mounted by an older release"
	repaired       = "the volume was repaired"
	fileMissing    = "a file that it needs is missing"
)

// load reads the chain's folder once, and marks the damaged points (Sealed). After an error it can be repeated. The
// caller holds mu.
func (ch *chain) load() error {
	if ch.loaded {
		return nil
	}
	names, stored, err := ch.readFolder()
	if err != nil {
		return err
	}
	base, err := ch.describe(baseName)
	if err != nil && !isAbsent(err) {
		return err
	}
	ch.hasBase = err == nil && base.ID == ch.id
	found := seal{base.Modified, base.Size}
	old, hasRecord := parseRecord(stored)
	points, layers := ch.parseEntries(names)
	ch.record = record{next: old.next, token: ch.store.Token(), seal: found}
	if len(layers) > 0 { // a crash may have come between the layer and the record
		ch.record.next = max(old.next, layers[len(layers)-1].last+1)
	}
	hasMarker, err := ch.readMarker()
	if err != nil {
		return err
	}
	var all string
	switch {
	case !ch.hasBase || !hasRecord || !hasMarker:
		all = fileMissing
	case !ch.marked:
		all = repaired
	case old.token != ch.record.token:
		all = tokenChanged
	case old.seal != liftedSeal && old.seal != found:
		all = changedOutside
	}
	if err := ch.markDamaged(points, all, wholeFrom(layers, ch.record.next)); err != nil {
		return err
	}
	if ch.record != old {
		if err := ch.writeRecord(); err != nil {
			return err
		}
	}
	ch.setLayers(layers)
	for _, p := range points {
		ch.addPoint(p)
	}
	ch.loaded = true
	return nil
}

// readMarker sets marked. A chain is loaded before this mount can have set its marker. The caller holds mu.
func (ch *chain) readMarker() (exists bool, err error) {
	cleared, err := ch.store.fs.RepairedSince(ch.pathOf(markerName))
	ch.marked = err == nil && !cleared
	if isAbsent(err) {
		return false, nil
	}
	return true, err
}

func (ch *chain) readFolder() (names []string, stored string, err error) {
	folder, err := ch.store.fs.OpenDir(ch.folder)
	if err != nil {
		return nil, "", err
	}
	defer func() { _ = folder.Close() }()
	names, listErr := folder.Readdirnames(-1)
	stored, err = attribute(folder, recordAttribute)
	return names, stored, errors.Join(listErr, err)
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

// markDamaged marks all points if there is a reason for all, and otherwise those that lack a layer. A point keeps its
// first reason.
func (ch *chain) markDamaged(points []*point, all string, whole int64) error {
	for _, p := range points {
		reason := all
		if reason == "" && (p.number < whole || p.number > ch.record.next) {
			reason = fileMissing
		}
		if reason == "" {
			continue
		}
		stub, err := ch.store.fs.Open(p.path(), unix.O_PATH, 0)
		if err != nil {
			return err
		}
		before, err := attribute(stub, damageAttribute)
		if before == "" && err == nil {
			err = setAttribute(stub, damageAttribute, reason)
		}
		if err := errors.Join(err, stub.Close()); err != nil {
			return err
		}
	}
	return nil
}
