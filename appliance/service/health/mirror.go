package health

import (
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

// mirror adds a mirrored volume's copies, and their problems. The texts omit a resync's progress, which would be
// outdated in an alert.
func (a *statusBuilder) mirror(v *api.Volume) {
	m := v.Mirror
	if m == nil || len(m.Copies) == 0 {
		return
	}
	a.Mirrors = append(a.Mirrors, api.MirroredVolume{Volume: v.Name, Mirror: *m})
	behind := copiesWhere(m.Copies, func(c api.MirrorCopy) bool { return c.State != api.CopyCurrent })
	switch {
	case len(behind) == len(m.Copies):
		a.mirrorWaiting(v.Name, m)
	case len(behind) > 0:
		a.copiesBehind(v.Name, m, behind)
	case len(m.Copies) == 1:
		a.addf(problemkind.MirrorOneCopy, named(v.Name), "volume %s has only one copy, on node %s",
			v.Name, m.Copies[0].Node)
	}
	if r := m.Replacement; r != nil && (r.State == api.CopyFailed || r.ResyncStopped) {
		a.addf(problemkind.MirrorReplacementFailed, problemkind.Subject{Name: v.Name, ID: r.Node},
			"disk %s cannot replace the copy of volume %s on node %s: %s", r.Device, v.Name, r.Node, r.Reason)
	}
	a.mirrorDamage(v.Name, m)
}

func copiesWhere(copies []api.MirrorCopy, keep func(api.MirrorCopy) bool) []api.MirrorCopy {
	return slices.DeleteFunc(slices.Clone(copies), func(c api.MirrorCopy) bool { return !keep(c) })
}

// mirrorWaiting adds the problem of a volume none of whose copies can serve.
func (a *statusBuilder) mirrorWaiting(volume string, m *api.Mirror) {
	// One complete copy is enough. If none is known, all copies are needed to find out.
	needed := copiesWhere(m.Copies, func(c api.MirrorCopy) bool { return c.Complete })
	conjunction := " or "
	if len(needed) == 0 || m.Waiting != "" {
		needed = m.Copies
		conjunction = " and "
	}
	var nodes, steps []string
	for i := range needed {
		switch c := &needed[i]; c.State {
		case api.CopyOffline:
			steps = append(steps, "start node "+c.Node+" with the volume online")
		case api.CopyFailed:
			steps = append(steps, "make disk "+c.Device+" of node "+c.Node+" work again")
		default:
			continue
		}
		nodes = append(nodes, needed[i].Node)
	}
	text := "is waiting"
	switch {
	case m.Waiting != "":
		text += " (" + m.Waiting + ")"
	case len(nodes) > 0:
		text += " for the copy on node " + strings.Join(nodes, conjunction)
	}
	p := problemkind.MirrorWaiting.Newf(named(volume), "volume %s %s: %s", volume, text, m.Text())
	if len(steps) > 0 {
		p.Advice = fmt.Sprintf("%s; the volume then comes online by itself. Only if that is impossible, "+
			"`lunarctl volume mirror use %s NODE` shows what another copy may lack", strings.Join(steps, conjunction), volume)
	}
	a.Problems = append(a.Problems, p)
}

// behindKinds has the problems of a copy that is not current, from the mildest.
var behindKinds = []*problemkind.Kind{
	problemkind.MirrorMaintenance, problemkind.MirrorResyncing, problemkind.MirrorDegraded,
	problemkind.MirrorDiskFailed, problemkind.MirrorResyncStopped,
}

// copiesBehind adds one problem for the copies that are not current, while others are. The worst copy decides its kind.
func (a *statusBuilder) copiesBehind(volume string, m *api.Mirror, behind []api.MirrorCopy) {
	worst := slices.MaxFunc(behind, func(x, y api.MirrorCopy) int {
		return slices.Index(behindKinds, a.kindOfCopy(&x)) - slices.Index(behindKinds, a.kindOfCopy(&y))
	})
	kind := a.kindOfCopy(&worst)
	count := "only one current copy"
	if len(m.Copies)-len(behind) > 1 {
		count = "two current copies"
		if !worst.ResyncStopped {
			kind = problemkind.MirrorThirdCopy
		}
	}
	causes := make([]string, len(behind))
	for i := range behind {
		causes[i] = whyBehind(&behind[i])
	}
	p := kind.Newf(problemkind.Subject{Name: volume, ID: worst.Node}, "volume %s has %s: %s",
		volume, count, strings.Join(causes, "; "))
	if m.Unconverted && m.Waiting != "" { // Until 0.10: the copy is intact, but a node of 0.8 coordinates.
		p.Advice = m.Waiting
	}
	a.Problems = append(a.Problems, p)
}

func (a *statusBuilder) kindOfCopy(c *api.MirrorCopy) *problemkind.Kind {
	switch {
	case c.ResyncStopped:
		return problemkind.MirrorResyncStopped
	case c.State == api.CopyFailed:
		return problemkind.MirrorDiskFailed
	case slices.Contains(a.inMaintenance, c.Node):
		return problemkind.MirrorMaintenance
	case c.State == api.CopyResyncing:
		return problemkind.MirrorResyncing
	}
	return problemkind.MirrorDegraded
}

func whyBehind(c *api.MirrorCopy) string {
	if c.State == api.CopyFailed {
		text := "disk " + c.Device + " of node " + c.Node + " is missing or has failed"
		if c.Reason != "" {
			text += " (" + c.Reason + ")"
		}
		return text
	}
	detail := "disk " + c.Device
	if c.Reason != "" {
		detail += ": " + c.Reason
	}
	return fmt.Sprintf("the copy on node %s is %s (%s)", c.Node, c.State, detail)
}

// mirrorDamage adds the problems with the data on a mirror's disks.
func (a *statusBuilder) mirrorDamage(volume string, m *api.Mirror) {
	if lost := m.DamageText(api.DamageUnreadable); lost != "" {
		a.addf(problemkind.MirrorUnreadable, named(volume), "no current copy of volume %s can read a part of %s",
			volume, lost)
	}
	for i := range m.Copies {
		if c := &m.Copies[i]; c.ReadErrors > 0 {
			a.addf(problemkind.MirrorReadErrors, problemkind.Subject{Name: volume, ID: c.Node},
				"disk %s of node %s, a copy of volume %s, has had unreadable sectors%s", c.Device, c.Node, volume,
				damageClause("; the last verification repaired ", m, api.DamageRepaired))
		}
	}
	if last := m.Verification; last != nil && last.Different > 0 {
		a.addf(problemkind.MirrorDiffers, named(volume), "the last verification found that the copies of volume %s "+
			"differ in %s%s", volume, api.RoundSize(last.Different), damageClause(": ", m, api.DamageDifferent))
	}
}

// damageClause returns lead and the ranges of one kind, or "" if there are none.
func damageClause(lead string, m *api.Mirror, kind api.DamageKind) string {
	if text := m.DamageText(kind); text != "" {
		return lead + text
	}
	return ""
}
