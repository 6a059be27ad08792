package display

import (
	"strings"

	"lunar/appliance/api"
)

// CopiesCell returns the states of a volume's copies, or "" if the volume is not mirrored.
func CopiesCell(v *api.Volume) string {
	if v.Mirror == nil {
		return ""
	}
	return v.Mirror.Text()
}

// DisksCell returns the device of a volume, or the disks of its copies.
func DisksCell(v *api.Volume) string {
	if v.Mirror == nil {
		return v.Device
	}
	disks := make([]string, len(v.Mirror.Copies))
	for i := range v.Mirror.Copies {
		disks[i] = v.Mirror.Copies[i].Text()
	}
	return strings.Join(disks, ",")
}

// diskFields returns the names and values that say where a volume is stored, in turns.
func diskFields(v *api.Volume) []string {
	m := v.Mirror
	if m == nil {
		return []string{"LUN", v.WWID, "Device", v.Device}
	}
	fields := []string{"Disks", DisksCell(v), "Copies", m.Text()}
	for i := range m.Copies {
		if c := &m.Copies[i]; !c.StaleSince.IsZero() {
			fields = append(fields, "Stale since", TimeCell(c.StaleSince)+" on "+c.Node)
		}
	}
	if m.ResyncLimit > 0 {
		fields = append(fields, "Resync limit", api.FormatSize(m.ResyncLimit)+"/s")
	}
	return append(fields, "Verification", verificationCell(m.Verification))
}

func verificationCell(v *api.MirrorVerification) string {
	switch {
	case v == nil:
		return ""
	case v.Finished.IsZero():
		return "in progress since " + TimeCell(v.Requested)
	case v.Different > 0:
		return TimeCell(v.Finished) + ", the copies differ in " + api.RoundSize(v.Different)
	}
	return TimeCell(v.Finished) + ", the copies are equal"
}

// mountCommands says how each complete copy of an ejected mirror is mounted. A write to a bare copy would make the
// copies differ without DRBD's knowledge, so the commands mount read-only.
func mountCommands(v *api.Volume) (text Text) {
	for i := range v.Mirror.Copies {
		if c := &v.Mirror.Copies[i]; c.Complete {
			text += Sprintf("\nto read the copy on %s: mount -t %s -o ro %s /mnt", c.Node, v.FileSystem, c.Device)
		}
	}
	return text
}
