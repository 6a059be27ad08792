package points

import (
	"context"
	"fmt"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/images"
	"lunar/appliance/service/setup"
)

// taskParts run commands and delete copies, so they wait for approval after a failover.
const taskParts = setup.Hooks | setup.Schedules

// adoptTasks gives m the hooks of its images, and the snapshot and backup schedules that cover them. Their paths
// become relative to Folder.
func (g *Group) adoptTasks(m *pointManifest, d *setup.Description) {
	m.Setup.Hooks = map[string]records.Hook{}
	for at, hook := range d.Hooks {
		if relative, ok := g.relative(at); ok {
			m.Setup.Hooks[relative] = hook
		}
	}
	for _, s := range d.Schedules {
		for _, former := range s.FormerPaths { // an image that has taken such a name becomes an ordinary source
			occupies := func(im pointImage) bool { return images.IsWithin(g.pathOf(im.path()), former) }
			if len(s.Paths) > 0 && slices.ContainsFunc(m.Images, occupies) {
				s.Paths = append(slices.Clip(s.Paths), former)
			}
		}
		s.Paths, s.FormerPaths = g.overlap(s.Paths), nil
		if len(s.Paths) > 0 && (s.Task == api.TaskSnapshot || s.Task == api.TaskBackup) {
			m.Setup.Schedules = append(m.Setup.Schedules, s)
		}
	}
}

// overlap returns the parts of the group that lie within the volume's paths. No paths mean the whole volume.
func (g *Group) overlap(paths []string) (relative []string) {
	sources := g.Sources
	if len(sources) == 0 {
		sources = []string{""}
	}
	for _, source := range sources {
		if inSources(g.pathOf(source), paths) {
			relative = append(relative, source)
		}
	}
	for _, at := range paths {
		if below, ok := g.relative(at); ok && !slices.Contains(relative, below) {
			relative = append(relative, below)
		}
	}
	return relative
}

// promotedTasks returns the point's hooks and schedules with the paths of this site. It leaves out whatever the other
// site has named outside the replica.
func (c *pointClones) promotedTasks() *setup.Description {
	d := &setup.Description{Hooks: map[string]records.Hook{}}
	for i := range c.point.Images {
		im := &c.point.Images[i]
		if hook, ok := c.point.Setup.Hooks[im.path()]; ok {
			d.Hooks[c.placeOf(&im.pointEntry)] = hook
		}
	}
	for _, s := range c.point.Setup.Schedules {
		var paths []string
		for _, relative := range s.Paths {
			if c.Covers(relative) || relative == "" && len(c.Sources) == 0 {
				paths = append(paths, c.pathOf(relative))
			}
		}
		s.Paths, s.FormerPaths = paths, nil
		if slices.Contains(paths, "") {
			s.Paths = nil
		}
		if len(paths) > 0 && (s.Task == api.TaskSnapshot || s.Task == api.TaskBackup) {
			d.Schedules = append(d.Schedules, s)
		}
	}
	return d
}

// newSchedules leaves out the schedules whose namesakes do their work already, as after a failback. It renames those
// whose namesakes do other work.
func (g *Group) newSchedules(arriving, present []records.Schedule) (added []records.Schedule) {
	for _, s := range arriving {
		if i := slices.IndexFunc(present, func(o records.Schedule) bool { return o.Name == s.Name }); i >= 0 {
			namesake := &present[i]
			outside := func(at string) bool { return !inSources(at, namesake.Paths) }
			covers := len(namesake.Paths) == 0 || len(s.Paths) > 0 && !slices.ContainsFunc(s.Paths, outside)
			if namesake.Task == s.Task && covers {
				continue
			}
			s.Name = fmt.Sprintf("%.21s-%.8s", s.Name, g.ID)
		}
		added = append(added, s)
	}
	return added
}

// queueTasks lets the point's hooks and schedules wait for approval. No failure may stop the failover.
func (c *pointClones) queueTasks(ctx context.Context) (warnings []string) {
	d := c.promotedTasks()
	if len(d.Hooks)+len(d.Schedules) == 0 {
		return nil
	}
	var plan *setup.Plan
	present, err := c.deps.Setups.Capture(ctx, c.VolumeID, setup.Schedules)
	if err == nil {
		d.Schedules = c.newSchedules(d.Schedules, present.Schedules)
		plan, err = c.deps.Setups.Plan(ctx, c.VolumeID, d, taskParts)
	}
	if err == nil {
		err = c.deps.Setups.Apply(ctx, plan)
	}
	switch {
	case err != nil:
		return []string{"the hooks and schedules of the other site are left out: " + err.Error()}
	case plan.Waiting.Digest == "":
		return plan.Warnings
	}
	return append(plan.Warnings,
		"hooks and schedules are disabled until approved: lunarctl volume approve "+c.volume.Name())
}
