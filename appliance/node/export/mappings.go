package export

import (
	"cmp"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
)

// Mappings lists where an image is exported.
func (tbl *Table) Mappings(volumeID, path string) []api.Mapping {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	return slices.SortedFunc(slices.Values(tbl.mappings[unitKey{volumeID, path}]), compareMappings)
}

func compareMappings(a, b api.Mapping) int {
	return cmp.Or(cmp.Compare(a.Target, b.Target), cmp.Compare(a.LUN, b.LUN))
}

// MappedOn lists where images of a volume are exported.
func (tbl *Table) MappedOn(volumeID string) []api.Mapping {
	return tbl.mappingsWhere(func(l *records.LUN) bool { return l.VolumeID == volumeID })
}

func (tbl *Table) mappingsWhere(match func(*records.LUN) bool) []api.Mapping {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	var out []api.Mapping
	for _, t := range tbl.targets {
		for _, l := range t.luns {
			if match(&l.record) {
				out = append(out, api.Mapping{Target: t.name, LUN: l.record.Number})
			}
		}
	}
	slices.SortFunc(out, compareMappings)
	return out
}

// RecoveredImage is a recovered image with what the LUNs tell about it.
type RecoveredImage struct {
	protocol.RecoveredImage

	LUNPath string // the path of the LUN that has its identity, if there is one
	// Disputed means that the LUNs contradict Origin. Either may be wrong: an origin can be outdated, and an identity
	// can be given to another image.
	Disputed bool
}

// FindOrigins compares the recovered images of a volume with its LUNs. An image without an origin gets its LUNPath.
func (tbl *Table) FindOrigins(volumeID string, all []protocol.RecoveredImage) []RecoveredImage {
	paths, mapped := map[string]string{}, map[string]bool{}
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	for _, t := range tbl.targets {
		for _, l := range t.luns {
			if l.record.VolumeID == volumeID {
				paths[l.record.NAA] = l.record.Path
				mapped[l.record.Path] = true
			}
		}
	}
	out := make([]RecoveredImage, len(all))
	for i := range all {
		r := &out[i]
		r.RecoveredImage = all[i]
		if id, _ := parseDiskID(r.Disk, r.ID); id.NAA != "" {
			r.LUNPath = paths[id.NAA]
		}
		r.Origin = cmp.Or(r.Origin, r.LUNPath)
		r.Disputed = r.Origin != r.LUNPath && (r.LUNPath != "" || mapped[r.Origin])
	}
	return out
}

// CheckNotMapped refuses an image that a LUN maps, and a folder that contains one. The change lock
// keeps this node from mapping it afterwards.
func (tbl *Table) CheckNotMapped(v *volumes.Volume, path string) error {
	what, m := "image", tbl.Mappings(v.ID, path)
	if len(m) == 0 {
		what = "an image in folder"
		m = tbl.mappingsWhere(func(l *records.LUN) bool { return l.VolumeID == v.ID && strings.HasPrefix(l.Path, path+"/") })
	}
	if len(m) == 0 {
		return nil
	}
	return api.Errorf(api.Busy, "%s %s/%s is exported as LUN %d of %s", what, v.Name(), path, m[0].LUN, m[0].Target).
		WithHint(unmapHint, m[0].Target, m[0].LUN)
}

// imageName returns the display name of a LUN's image: VOLUME/PATH, or VOLUME/PATH@SNAPSHOT for a
// snapshot, which is read-only.
func imageName(volume, path string) (name string, readOnly bool) {
	if snapshot, image, ok := protocol.CutSnapshotPath(path); ok {
		return volume + "/" + image + "@" + snapshot, true
	}
	return volume + "/" + path, false
}

// CheckSnapshotNotMapped refuses to delete a snapshot that a LUN maps on any node. If path is set,
// it checks only that image of the snapshot.
func (tbl *Table) CheckSnapshotNotMapped(volume, name, path string) error {
	v, err := tbl.deps.Volumes.ByName(volume)
	if err != nil {
		return err
	}
	matches := func(l *records.LUN) bool {
		snapshot, image, ok := protocol.CutSnapshotPath(l.Path)
		return ok && l.VolumeID == v.ID && snapshot == name && (path == "" || image == path)
	}
	m := tbl.mappingsWhere(matches)
	if len(m) == 0 {
		return nil
	}
	return api.Errorf(api.Busy, "snapshot %s of volume %s is exported as LUN %d of %s", name, volume, m[0].LUN, m[0].Target).
		WithHint(unmapHint, m[0].Target, m[0].LUN)
}

// CheckNoSnapshotMapped refuses to rename an image or a folder while a LUN maps one of its
// snapshots by the old path.
func (tbl *Table) CheckNoSnapshotMapped(v *volumes.Volume, path string) error {
	m := tbl.mappingsWhere(func(l *records.LUN) bool {
		_, image, ok := protocol.CutSnapshotPath(l.Path)
		return ok && l.VolumeID == v.ID && strings.HasPrefix(image+"/", path+"/")
	})
	if len(m) == 0 {
		return nil
	}
	return api.Errorf(api.Busy, "a snapshot of %s/%s is exported as LUN %d of %s", v.Name(), path, m[0].LUN, m[0].Target).
		WithHint(unmapHint, m[0].Target, m[0].LUN)
}

// CheckNoInitiators refuses while an initiator is logged in on this node to a target with LUNs on
// the volume.
func (tbl *Table) CheckNoInitiators(v *volumes.Volume) error {
	exported := map[string]bool{}
	for _, t := range tbl.sortedTargets() {
		for _, l := range tbl.lunsOf(t) {
			exported[t.name] = exported[t.name] || l.unit != nil && l.record.VolumeID == v.ID
		}
	}
	for _, s := range tbl.deps.Front.Sessions() {
		if exported[s.Target] {
			return api.Errorf(api.Refused,
				"%s is logged in to target %s on this node from %s, and its LUNs on volume %s would become unavailable",
				s.Initiator, s.Target, s.Remote, v.Name()).
				WithForceHint("log it out, or use --force: I/O through this node will fail, and continue through any " +
					"other nodes to which the initiator has a path")
		}
	}
	return nil
}
