package scsi

// modeRecord is the stored form of modeState. It is part of the unit's reservationRecord.
type modeRecord struct {
	WriteCache      bool `json:"writeCache"`
	DescriptorSense bool `json:"descriptorSense,omitempty"`
	SoftwareProtect bool `json:"softwareProtect,omitempty"`
	// SilentAborts is TAS 0. It is inverted, so that a record without the field has the default.
	SilentAborts bool `json:"silentAborts,omitempty"`
	// in page order; empty: defaults
	Thresholds []thresholdRecord `json:"thresholds,omitempty"`
}

type thresholdRecord struct {
	Enabled bool   `json:"enabled,omitempty"`
	Count   uint32 `json:"count,omitempty"`
}

func (m *modeState) record() *modeRecord {
	if m == nil {
		return nil
	}
	rec := &modeRecord{
		WriteCache: m.writeCache, DescriptorSense: m.descriptorSense,
		SoftwareProtect: m.softwareProtect, SilentAborts: !m.taskAbortedStatus,
	}
	if m.ownThresholds {
		for _, t := range m.thresholds {
			rec.Thresholds = append(rec.Thresholds, thresholdRecord{t.enabled, t.count})
		}
	}
	return rec
}

func (rec *modeRecord) state() *modeState {
	if rec == nil {
		return nil
	}
	m := &modeState{
		writeCache: rec.WriteCache, descriptorSense: rec.DescriptorSense,
		softwareProtect: rec.SoftwareProtect, taskAbortedStatus: !rec.SilentAborts,
	}
	if len(rec.Thresholds) == thresholdCount {
		m.ownThresholds, m.thresholds = true, thresholdKinds
		for i, t := range rec.Thresholds {
			m.thresholds[i].enabled, m.thresholds[i].count = t.Enabled, t.Count
		}
	}
	return m
}
