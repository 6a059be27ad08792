package health

import (
	"slices"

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
	isCurrent := func(c api.MirrorCopy) bool { return c.State == api.CopyCurrent }
	behind := slices.DeleteFunc(slices.Clone(m.Copies), isCurrent)
	switch {
	case len(behind) == len(m.Copies):
		awaited := awaitedCopy(m.Copies).Node
		a.addf(problemkind.MirrorWaiting, problemkind.Subject{Name: v.Name, ID: awaited},
			"volume %s is waiting for the copy on node %s: %s", v.Name, awaited, m.Text())
	case len(behind) > 0:
		a.copyBehind(v.Name, &behind[0])
	case len(m.Copies) == 1:
		a.addf(problemkind.MirrorOneCopy, named(v.Name), "volume %s has only one copy, on node %s",
			v.Name, m.Copies[0].Node)
	}
	for _, c := range m.Copies {
		if c.WriteCache {
			a.addf(problemkind.MirrorWriteCache, problemkind.Subject{Name: v.Name, ID: c.Node},
				"disk %s of node %s, a copy of volume %s, has a volatile write cache", c.Device, c.Node, v.Name)
		}
	}
	if last := m.Verification; last != nil && last.Different > 0 {
		a.addf(problemkind.MirrorDiffers, named(v.Name), "the last verification found that the copies of volume %s "+
			"differ in %s", v.Name, api.RoundSize(last.Different))
	}
}

// awaitedCopy returns the copy whose return would bring the volume online: a complete copy, and preferably one
// that is absent.
func awaitedCopy(copies []api.MirrorCopy) api.MirrorCopy {
	rank := func(c api.MirrorCopy) (n int) {
		if c.Complete {
			n += 2
		}
		if c.State == api.CopyOffline || c.State == api.CopyFailed {
			n++
		}
		return n
	}
	return slices.MaxFunc(copies, func(x, y api.MirrorCopy) int { return rank(x) - rank(y) })
}

// copyBehind adds the problem of a copy that is not current, while the other copy is.
func (a *statusBuilder) copyBehind(volume string, c *api.MirrorCopy) {
	kind := problemkind.MirrorDegraded
	cause := "the copy on node " + c.Node + " is " + string(c.State)
	switch {
	case c.State == api.CopyFailed:
		kind = problemkind.MirrorDiskFailed
		cause = "disk " + c.Device + " of node " + c.Node + " is missing or has failed"
	case slices.Contains(a.inMaintenance, c.Node):
		kind = problemkind.MirrorMaintenance
	case c.State == api.CopyResyncing:
		kind = problemkind.MirrorResyncing
	}
	if c.Reason != "" {
		cause += " (" + c.Reason + ")"
	}
	a.addf(kind, problemkind.Subject{Name: volume, ID: c.Node}, "volume %s has only one current copy: %s", volume, cause)
}
