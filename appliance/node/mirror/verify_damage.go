package mirror

import (
	"iter"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/datapath/coordinator"
	"lunar/datapath/gate/machine"
	"lunar/datapath/layout"
	"lunar/datapath/md"
)

const (
	// maxDamage bounds the ranges of one kind in the record, which every node watches.
	maxDamage = 32
	// maxRanges bounds a set of the device's ranges in memory. It is enough to keep maxSuspect exact.
	maxRanges = 1 << 20
)

// addDamage returns list with a further range. Among the ranges of one kind, each owner's first precedes all second
// ones, so that a badly damaged image cannot push the other images off the list.
func addDamage(list []records.MirrorDamage, kind api.DamageKind, u coordinator.Use) []records.MirrorDamage {
	added := records.MirrorDamage{
		Kind: string(kind), Image: u.Image, Snapshot: u.Snapshot, File: u.File, Offset: u.Offset, Length: u.Device.Len,
	}
	var same, others []records.MirrorDamage
	owners := map[coordinator.User]bool{}
	for i, d := range list {
		owner := coordinator.User{Image: d.Image, Snapshot: d.Snapshot, File: d.File}
		switch {
		case d.Kind != added.Kind:
			others = append(others, d)
		case owner == u.User && d.Offset+d.Length == added.Offset:
			list[i].Length += added.Length
			return list
		default:
			same = append(same, d)
			owners[owner] = true
		}
	}
	at := len(owners)
	if owners[u.User] {
		at = len(same)
	}
	if at >= maxDamage {
		return list
	}
	same = slices.Insert(same, at, added)
	return append(others, same[:min(len(same), maxDamage)]...)
}

// rangesOf returns the set of bytes that a list covers, which may be unordered.
func rangesOf[R machine.Extent | md.Range](list []R) layout.Ranges {
	set := layout.RangeSet{Limit: maxRanges}
	for _, each := range list {
		r := md.Range(each)
		set.Add(layout.Range{Off: r.Offset, Len: r.Length})
	}
	return set.Take()
}

// pieces yields the parts of ranges, each of at most size bytes.
func pieces(ranges layout.Ranges, size int64) iter.Seq[layout.Range] {
	return func(yield func(layout.Range) bool) {
		for _, r := range ranges {
			for at := r.Off; at < r.End(); at += size {
				if !yield(layout.Range{Off: at, Len: min(size, r.End()-at)}) {
					return
				}
			}
		}
	}
}
