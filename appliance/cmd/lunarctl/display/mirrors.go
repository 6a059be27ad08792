package display

import (
	"cmp"
	"fmt"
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
	fields := []string{"Disks", DisksCell(v), "Copies", m.Text(), "Waiting", m.Waiting}
	for i := range m.Copies {
		c := &m.Copies[i]
		if !c.StaleSince.IsZero() {
			fields = append(fields, "Stale since", TimeCell(c.StaleSince)+" on "+c.Node)
		}
		if c.ReadErrors > 0 {
			fields = append(fields, "Read errors", fmt.Sprintf("%d on %s", c.ReadErrors, c.Text()))
		}
	}
	if m.ResyncLimit > 0 {
		fields = append(fields, "Resync limit", api.FormatSize(m.ResyncLimit)+"/s")
	}
	fields = append(fields, "Verification", verificationCell(m.Verification))
	for _, d := range m.Damage {
		fields = append(fields, cmp.Or(damageLabels[d.Kind], string(d.Kind)), d.Text())
	}
	return fields
}

var damageLabels = map[api.DamageKind]string{
	api.DamageUnreadable: "Unreadable", api.DamageDifferent: "Different", api.DamageRepaired: "Repaired",
}

func verificationCell(v *api.MirrorVerification) string {
	if v == nil {
		return ""
	}
	if v.Finished.IsZero() {
		return fmt.Sprintf("in progress since %s, %d%%", TimeCell(v.Requested), v.Percent)
	}
	text := TimeCell(v.Finished) + ", the copies are equal"
	if v.Different > 0 {
		text = TimeCell(v.Finished) + ", the copies differ in " + api.RoundSize(v.Different)
	}
	if v.Repaired > 0 {
		text += ", " + api.RoundSize(v.Repaired) + " repaired"
	}
	return text
}

// mountCommands says how each complete copy of an ejected mirror is mounted. A write to a bare copy would make the
// copies differ without Lunar's knowledge, so the commands mount read-only.
func mountCommands(v *api.Volume) (text Text) {
	for i := range v.Mirror.Copies {
		if c := &v.Mirror.Copies[i]; c.Complete {
			text += Sprintf("\nto read the copy on %s: mount -t %s -o ro %s /mnt", c.Node, v.FileSystem, c.Device)
		}
	}
	return text
}
