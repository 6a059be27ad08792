package backup

import (
	"bytes"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
)

// copyID names a copy by the time of its snapshot and the number of its image.
type copyID struct {
	taken  int64
	number int
}

// seenCopy is a copy as a user finds it.
type seenCopy struct {
	copyID
	api.BackupFile
	point, series string
	failure       error // of its restore
}

func (c seenCopy) good() bool { return !c.Damaged && c.failure == nil }

// rotten reports whether the copy is only taken for good.
func (c seenCopy) rotten() bool { return !c.Damaged && c.failure != nil }

// destinationView is what a user finds at the destination.
type destinationView struct {
	copies []seenCopy // the oldest first
	lost   bool       // its catalog
	files  map[destination.Entry]*simFile
	used   int
}

func (v destinationView) has(is func(seenCopy) bool) bool { return slices.ContainsFunc(v.copies, is) }

func (v destinationView) points() (names []string) {
	for _, c := range v.copies {
		names = append(names, c.point)
	}
	return slices.Compact(names)
}

// look lists and restores all copies. It works on a twin of the destination, so that it leaves no marks.
func (m *backupSimulation) look() destinationView {
	v := destinationView{files: maps.Clone(m.disk.files), used: m.disk.used()}
	twin := *m.disk
	twin.files, twin.capacity = maps.Clone(twin.files), 0
	store := newSimStore(&twin, &simFaults{})
	points, err := archive.Points(m.ctx, m.wrap(store), "")
	if v.lost = err != nil; v.lost && !m.catalogSpoilt {
		m.failf("the points cannot be listed: %v", err)
	}
	for _, p := range points {
		m.checkSetup(p)
		for _, f := range p.Images {
			c := seenCopy{BackupFile: f, point: p.Name, series: p.Series}
			c.copyID = copyID{p.Taken.UnixNano(), m.numbers[path.Base(f.Image)]}
			if c.failure = m.restoreIfChanged(store, c); c.rotten() && !m.hasMetRot(store) {
				m.failf("%s is listed as good, but: %v", f.File, c.failure)
			}
			if c.Damaged && m.tame {
				m.failf("%s is listed as damaged, although lunard has only died", f.File)
			}
			v.copies = append(v.copies, c)
		}
	}
	for key, f := range m.disk.files {
		readable := func(text string) bool { return bytes.Contains(f.data[:min(len(f.data), 64)], []byte(text)) }
		if m.encrypting != nil && (readable("crc32") || readable("QFI")) {
			m.failf("%s is not encrypted", key.Name)
		}
	}
	return v
}

// hasMetRot reports whether the last restore has read a spoilt file, or may have gone by an outdated catalog.
func (m *backupSimulation) hasMetRot(s *simStore) bool {
	for key, f := range s.files { // an older version stands in for one that has vanished
		if f.spoilt && slices.ContainsFunc(s.read, func(e destination.Entry) bool { return e.Name == key.Name }) {
			return m.unreadRot
		}
	}
	return m.unreadRot && m.catalogSpoilt
}

// misleads reports whether, before the command, an image had a file or a copy that was only taken for good.
func (m *backupSimulation) misleads(number int) bool {
	for key, f := range m.view.files {
		image, _, _ := strings.Cut(path.Base(key.Name), "@")
		if m.unreadRot && f.spoilt && !f.vanished && (m.clones || m.numbers[image] == number) {
			return true
		}
	}
	return m.view.has(func(c seenCopy) bool { return c.number == number && c.rotten() })
}

// checkSetup fails if a point that was written with its setup has lost it, and does not say so.
func (m *backupSimulation) checkSetup(p api.BackupPoint) {
	if !m.withSetup[p.Name] || m.unreadRot || p.SetupDamaged && !m.tame {
		return
	}
	for key, f := range m.disk.files {
		if strings.Contains(key.Name, "/setup-"+p.Name) && !strings.Contains(key.Name, ".damaged") &&
			!key.Partial() && !f.torn && !f.spoilt {
			return
		}
	}
	m.failf("point %s has lost its setup", p.Name)
}

// restoreIfChanged does not repeat the restore of a good copy while the files that it has read are the same.
func (m *backupSimulation) restoreIfChanged(s *simStore, c seenCopy) error {
	files, same := m.restored[c.File]
	for key, f := range files {
		same = same && s.files[key] == f
	}
	if same && !c.Damaged && c.Stored == m.lengths[c.File] {
		return nil
	}
	delete(m.restored, c.File)
	s.read = nil
	err := m.restore(m.wrap(s), c)
	if err == nil {
		m.restored[c.File], m.lengths[c.File] = map[destination.Entry]*simFile{}, c.Stored
		for _, key := range s.read {
			m.restored[c.File][key] = s.files[key]
		}
	}
	return err
}

func (m *backupSimulation) restore(s destination.Store, c seenCopy) error {
	got := make([]byte, c.Size)
	err := archive.WithCopy(m.ctx, s, "V", archive.ByName(path.Base(c.Image), c.point), func(from *archive.Copy) error {
		return from.Restore(m.ctx, func(p []byte, off int64) error { copy(got[off:], p); return nil })
	})
	if err == nil && !bytes.Equal(got, m.contents[c.copyID]) {
		m.failf("%s is restored with wrong data", c.File)
	}
	return err
}

// checkNoLoss fails if an image has lost its last copy that restores, unless that was announced. Where its own
// rot lies unread, Lunar may have gone by a copy that it took for good. If it then meets the rot, it takes the expiry
// back, provided that it can write a catalog.
func (m *backupSimulation) checkNoLoss(now destinationView, announced func(seenCopy) bool) {
	m.checkPin(now)
	hindered := m.disk.capacity > 0 || !m.cluster.faults.none()
	for _, c := range m.view.copies {
		stays := func(o seenCopy) bool { return o.number == c.number && (o.failure == nil || !o.Damaged) }
		if c.good() && !now.has(stays) && !announced(c) && !(hindered && m.misleads(c.number)) {
			m.failf("%s has lost its last good copy, %s", c.Image, c.File)
		}
	}
}

func never(seenCopy) bool { return false }

// checkRetention fails if an image of the volume lacks a good copy that the policy keeps, or if a series
// that it was not applied to has lost one.
func (m *backupSimulation) checkRetention(now destinationView, keep retention.Policy, series []string) {
	for _, c := range m.view.copies {
		if !c.good() || m.misleads(c.number) || now.has(func(o seenCopy) bool { return o.copyID == c.copyID }) {
			continue
		}
		newer, newest := 0, c.taken
		for _, o := range now.copies {
			if o.number == c.number && o.series == c.series && o.taken > c.taken && (!o.Damaged || o.failure == nil) {
				newer, newest = newer+1, o.taken
			}
		}
		exists := slices.ContainsFunc(m.cluster.images, func(im simImage) bool { return im.number == c.number })
		young := time.Duration(newest-c.taken) < time.Duration(keep.WithinHours)*time.Hour
		if keep.KeepsAll() || len(series) > 0 && !slices.Contains(series, c.series) ||
			exists && (newer < keep.Last || young) {
			m.failf("%s has expired under %v, with %d newer good copies", c.File, keep, newer)
		}
	}
}

// checkRun judges a run that has returned no error.
func (m *backupSimulation) checkRun(c *simCluster, s *simStore, now destinationView) {
	result := c.run.result
	m.withSetup[result.Point.Name] = !slices.Contains(result.LeftOut, "the setup of V")
	m.checkSetup(result.Point)
	for _, im := range c.images {
		i := slices.IndexFunc(now.copies, func(o seenCopy) bool {
			return o.point == result.Point.Name && o.number == im.number
		})
		switch {
		case i < 0 && !slices.Contains(result.LeftOut, "V/"+im.Path):
			m.failf("point %s lacks %s, and the run does not say so", result.Point.Name, im.Path)
		case i < 0 && !c.faults.dead() && !c.hasAlert("incomplete"):
			m.failf("no alert tells that %s is left out", im.Path)
		case i >= 0 && now.copies[i].Damaged:
			m.failf("the run said ok over %s, which is listed as damaged", now.copies[i].File)
		}
	}
	if s.opened[s.stalled] {
		m.failf("the run said ok, but could not read %s", s.stalled)
	}
	for _, o := range now.copies {
		file := archive.Unreadable(o.failure)
		for key, f := range m.disk.files {
			if o.point == result.Point.Name && file != "" && strings.HasPrefix(path.Base(key.Name), file) &&
				f.spoilt && s.met[f] {
				m.failf("the run said ok, but has read the rotten %s", file)
			}
		}
	}
}

func (c *simCluster) hasAlert(kind string) bool {
	for key := range c.alerts {
		if path.Base(key) == kind {
			return true
		}
	}
	return false
}

// checkFreed fails if a deletion or a prune has reported more than it has done.
func (m *backupSimulation) checkFreed(now destinationView, result api.BackupDeletion) {
	for _, name := range result.Dropped {
		if slices.Contains(now.points(), name) {
			m.failf("point %s is said to be gone", name)
		}
	}
	count := func(files map[destination.Entry]*simFile) (n int) {
		for key, f := range files {
			if strings.Contains(key.Name, ".qcow2") && !f.vanished {
				n += len(f.data)
			}
		}
		return n
	}
	if freed := count(m.view.files) - count(now.files); int64(freed) < result.Freed && m.pristine() {
		m.failf("%d bytes are said to be freed, but %d are", result.Freed, freed)
	}
}

// pristine reports whether all was well at the destination before the command.
func (m *backupSimulation) pristine() bool {
	return !m.unreadRot && !m.view.lost && !m.view.has(func(c seenCopy) bool { return !c.good() })
}

func (m *backupSimulation) checkUnchanged(why string) {
	if !maps.Equal(m.view.files, m.disk.files) {
		m.failf("%s has changed the destination", why)
	}
}
