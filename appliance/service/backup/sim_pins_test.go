package backup

import (
	"cmp"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
)

// changePin pins a point, as an administrator or a mapping does, or removes the pin.
func (m *backupSimulation) changePin() {
	if len(m.view.copies) == 0 || m.disk.capacity > 0 || m.disk.appendOnly || m.pinned.Point != "" && !m.oneIn(6) {
		return
	}
	s, folder := m.wrap(newSimStore(m.disk, &simFaults{})), "V-"+simVolumeID
	pin := archive.Pin{Point: m.view.copies[m.random.IntN(len(m.view.copies))].point}
	if m.oneIn(2) {
		pin.Mapping, pin.Until = simVolumeID, time.Now().Add(api.BackupLimit)
	}
	err := archive.RemovePins(m.ctx, s, folder, func(archive.Pin) bool { return true })
	if err := cmp.Or(err, archive.AddPin(m.ctx, s, folder, pin)); err != nil {
		m.failf("%+v: %v", pin, err)
	}
	m.logf("pin %+v", pin)
	m.pinned = pin
	m.view = m.look()
}

// checkPin fails if the pinned point has lost a copy, or if a file of a mapped point was merged.
func (m *backupSimulation) checkPin(now destinationView) {
	for _, c := range m.view.copies {
		stays := func(o seenCopy) bool {
			return o.copyID == c.copyID && (m.pinned.Mapping == "" || m.isUnchanged(c.File, now))
		}
		if c.point == m.pinned.Point && !m.catalogSpoilt && !now.has(stays) {
			m.failf("the pinned %s has changed", c.File)
		}
	}
}

func (m *backupSimulation) isUnchanged(file string, now destinationView) bool {
	key := destination.Entry{Name: file}
	return m.view.files[key] == now.files[key]
}
