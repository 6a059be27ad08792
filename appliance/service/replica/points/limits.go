package points

import (
	"context"
	"strings"

	"lunar/appliance/cluster/records"
	"lunar/appliance/service/images"
	"lunar/appliance/service/setup"
)

// folderPrefix returns what comes before the paths in a folder, which is empty for the whole volume.
func folderPrefix(folder string) string {
	return strings.TrimPrefix(strings.TrimSuffix(folder, "/")+"/", "/")
}

// limitsOf returns the limits of the volume's setup d that apply to the images of m, by their paths below the
// group's folder. What that folder inherits has the empty path.
func (g *Group) limitsOf(m *pointManifest, d *setup.Description) (limits map[string]records.IOLimit) {
	for i := range m.Images {
		limit, setAt, found := records.FindIOLimitIn(d.Limits, g.pathOf(m.Images[i].path()))
		if !found {
			continue
		}
		relative, below := strings.CutPrefix(setAt, folderPrefix(g.Folder))
		if !below {
			relative = ""
		}
		if limits == nil {
			limits = map[string]records.IOLimit{}
		}
		limits[relative] = limit
	}
	return limits
}

// promotedLimits returns the point's limits with the paths of this site.
func (c *pointClones) promotedLimits(ctx context.Context) (map[string]records.IOLimit, error) {
	if len(c.point.Setup.Limits) == 0 {
		return nil, nil
	}
	all, err := c.io.List(ctx)
	if err != nil {
		return nil, err
	}
	var present []string
	for _, f := range all {
		if !images.IsReserved(f.Path) {
			present = append(present, f.Path)
		}
	}
	record := c.volume.Record()
	return placeLimits(&c.point.pointManifest, folderPrefix(c.folder), present, &record), nil
}

// placeLimits returns what the images of m need below prefix, beyond the limits of v, to keep theirs. The other
// site must not slow this site's own images, so a folder that has one passes its limit on to those of m.
func placeLimits(m *pointManifest, prefix string, present []string, v *records.Volume) map[string]records.IOLimit {
	own, shared, placed := imagePaths{}, map[string]bool{}, map[string]records.IOLimit{}
	for i := range m.Images {
		own[prefix+m.Images[i].path()] = true
	}
	for _, at := range present {
		if own[at] {
			continue
		}
		shared[""] = true
		for folder := range foldersAbove(at) {
			shared[folder+"/"] = true
		}
	}
	var same []string // the images whose limit this site has already
	place := func(relative string, limit records.IOLimit, setAt string) {
		if shared[prefix+setAt] {
			setAt = relative
		}
		placed[prefix+setAt] = limit
	}
	for i := range m.Images {
		relative := m.Images[i].path()
		switch limit, setAt, found := records.FindIOLimitIn(m.Setup.Limits, relative); {
		case !found:
		case setAt != relative && v.IOLimit(prefix+relative) == limit:
			same = append(same, relative)
		default:
			place(relative, limit, setAt)
		}
	}
	for _, relative := range same { // the limit of a folder that was just placed may come between
		limit, setAt, _ := records.FindIOLimitIn(m.Setup.Limits, relative)
		if other, _, found := records.FindIOLimitIn(placed, prefix+relative); found && other != limit {
			place(relative, limit, setAt)
		}
	}
	return placed
}
