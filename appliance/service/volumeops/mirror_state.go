package volumeops

import (
	"cmp"
	"fmt"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
)

// describeMirror returns the copies of a volume as view shows them, or nil if the volume is not mirrored.
func describeMirror(view *elections.View, volumeID string) *api.Mirror {
	m, mirrored := view.Mirrors[volumeID]
	if !mirrored {
		return nil
	}
	out := &api.Mirror{ResyncLimit: m.ResyncLimit, Damage: describeDamage(m.Damage)}
	out.Unconverted = m.Format != records.MirrorFormatMD
	if v := m.Verification; v != nil {
		out.Verification = &api.MirrorVerification{
			Requested: v.Requested, Finished: v.Finished, Different: v.Different, Repaired: v.Repaired,
		}
		if v.Finished.IsZero() && m.Size > 0 {
			out.Verification.Percent = int(100 * v.Position / m.Size)
		}
		out.Damage = append(out.Damage, describeDamage(v.Damage)...)
	}
	for _, c := range m.Copies {
		status, published := view.Copy(c.Node, volumeID)
		out.Waiting = cmp.Or(out.Waiting, status.Waiting)
		one := describeCopy(&m, &c, &status, published)
		if one.Reason == status.Waiting { // Until 0.10: it is repeated there for nodes of 0.8.
			one.Reason = ""
		}
		out.Copies = append(out.Copies, one)
	}
	if m.IsReplacing() {
		status, published := view.Replacement(volumeID)
		out.Replacement = new(describeCopy(&m, &m.Replacement, &elections.CopyStatus{DiskStatus: status}, published))
	}
	return out
}

func describeCopy(m *records.Mirror, c *records.MirrorCopy, status *elections.CopyStatus, published bool) api.MirrorCopy {
	out := api.MirrorCopy{
		MirrorDisk: api.MirrorDisk{Node: c.Node, Device: c.Device}, State: api.CopyOffline,
		Complete: m.IsCurrentDisk(c.ID()), StaleSince: c.StaleSince,
		ReadErrors: c.ReadErrors, ResyncStopped: status.Abandoned,
		Reason: status.Problem, Percent: status.Percent, Remaining: status.Remaining, Rate: status.Rate,
	}
	if published {
		out.State = copyState(m, c.ID(), status)
	}
	return out
}

func describeDamage(all []records.MirrorDamage) (out []api.MirrorDamage) {
	for _, d := range all {
		out = append(out, api.MirrorDamage{
			Kind: api.DamageKind(d.Kind), Image: d.Image, Snapshot: d.Snapshot, File: d.File,
			Offset: d.Offset, Length: d.Length,
		})
	}
	return out
}

// disksOf names a volume's disk, or its copies with their states, for the cluster's log.
func (svc *Service) disksOf(v *volumes.Volume) string {
	m := describeMirror(svc.deps.Membership.Current().View(), v.ID)
	if m == nil {
		return v.Record().Device
	}
	var disks []string
	for _, c := range m.Copies {
		state := "not current"
		if c.Complete {
			state = "current"
		}
		disks = append(disks, fmt.Sprintf("%s:%s (%s)", c.Node, c.Device, state))
	}
	return strings.Join(disks, " and ")
}

func copyState(m *records.Mirror, id records.CopyID, s *elections.CopyStatus) api.CopyState {
	isStale := len(m.Current) > 0 && !m.IsCurrentDisk(id)
	switch {
	case s.Failed:
		return api.CopyFailed
	case s.Resyncing:
		return api.CopyResyncing
	case isStale && s.Connected: // its resync is about to begin, or about to be recorded
		return api.CopyResyncing
	case isStale:
		return api.CopyStale
	case m.IsCurrentDisk(id) && s.Promotable:
		return api.CopyCurrent
	}
	return api.CopyWaiting
}
