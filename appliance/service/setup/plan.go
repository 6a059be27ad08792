package setup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/volumesetting"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
)

// Plan is what Apply will do to a volume. What the cluster has already stays as it is.
type Plan struct {
	Targets  []api.RestoredTarget
	AutoGrow bool             // it is turned on
	Waiting  api.WaitingSetup // all that will wait, also from earlier
	Warnings []string

	volume   records.Volume
	images   []Image // that have an identity
	exempt   []string
	forwards map[string][]records.FormerVolume
	limits   map[string]records.IOLimit
	settings records.VolumeSettings // the zero fields stay
	targets  []records.Target
	waiting  records.WaitingSetup // what is added

	largerSectors bool // than the disks had; hosts see 512 bytes in any case

}

// Plan checks those parts of a setup against the cluster, and changes nothing. It fails if an identity or a
// LUN's number is taken. The images of d need not exist before Apply; LUNs of other images are left out.
func (svc *Service) Plan(ctx context.Context, volumeID string, d *Description, parts Parts) (*Plan, error) {
	record, err := svc.deps.DB.Volume(ctx, volumeID)
	if err != nil {
		return nil, operation.APIError(err)
	}
	p := &Plan{volume: record}
	if parts&Settings != 0 {
		p.planSettings(d, func(feature string) error { return svc.deps.Require(ctx, feature) })
	}
	if parts&Targets != 0 {
		p.forwards = d.Forwards
	}
	if parts&Disks != 0 {
		err = svc.planDisks(ctx, p, d, parts)
	}
	if err == nil {
		err = svc.planTasks(ctx, p, d, parts)
	}
	return p, operation.APIError(err)
}

func (p *Plan) warn(format string, args ...any) {
	p.Warnings = append(p.Warnings, fmt.Sprintf(format, args...))
}

// planSettings adds the settings that the volume lacks, and warns of those that it cannot have.
func (p *Plan) planSettings(d *Description, require func(feature string) error) {
	for _, setting := range volumesetting.All {
		v := p.volume
		if !setting.Fill(&v.VolumeSettings, d.VolumeSettings) {
			continue
		}
		if err := setting.CheckStored(v.Settings(), require); err != nil {
			p.warn("the setting %s is left out: %v", setting.Name, err)
			continue
		}
		setting.Fill(&p.settings, d.VolumeSettings)
	}
	p.AutoGrow = p.settings.AutoGrow
	p.exempt = d.BackupExempt
	p.limits = p.missingLimits(d)
}

func (svc *Service) planDisks(ctx context.Context, p *Plan, d *Description, parts Parts) error {
	err := svc.deps.Volumes.With(p.volume.Name, func(_ *volumes.Volume, att *volumes.Attachment) error {
		if has := sectorSize(att); d.SectorSize != 0 && has > d.SectorSize {
			p.largerSectors = true
			p.warn("volume %s has %d-byte sectors instead of %d: smaller writes are slower, "+
				"and mapped images are extended to whole sectors", p.volume.Name, has, d.SectorSize)
		}
		return nil
	})
	if err != nil {
		return err
	}
	all, err := svc.deps.DB.Targets(ctx)
	if err != nil {
		return err
	}
	index, disks := indexIdentities(all), map[string]records.LUN{}
	for _, im := range d.Images {
		if im.NAA == "" {
			continue
		}
		l := records.LUN{VolumeID: p.volume.ID, Path: im.Path, NAA: im.NAA, Serial: im.Serial}
		if err := index.check(l); err != nil {
			return err
		}
		disks[im.Path], p.images = l, append(p.images, im)
	}
	if parts&Targets == 0 {
		return nil
	}
	return svc.planTargets(ctx, p, d, parts, all, disks)
}

// planTargets plans the targets of d beside all stored targets. disks has the images that can be mapped, by path.
func (svc *Service) planTargets(
	ctx context.Context, p *Plan, d *Description, parts Parts, all []records.Target, disks map[string]records.LUN,
) error {
	hosts, err := svc.deps.DB.HostDirectory(ctx)
	if err != nil {
		return operation.APIError(err)
	}
	for i := range d.Targets {
		wanted := svc.wantedTarget(p, &d.Targets[i], disks, parts)
		if parts&ReuseNumbers == 0 {
			if err := svc.avoidRetired(ctx, p, all, &wanted, parts); err != nil {
				return err
			}
		}
		if all, err = p.addTarget(all, wanted); err != nil {
			return err
		}
		if len(wanted.LUNs) > 0 && records.IsHostTarget(wanted.Name) {
			p.warnOfWiderAccess(hosts, &wanted)
		}
	}
	return nil
}

// wantedTarget returns the record of a target, with those of its LUNs that are among disks.
func (svc *Service) wantedTarget(p *Plan, t *Target, disks map[string]records.LUN, parts Parts) records.Target {
	out := records.Target{Name: t.Name, Restricted: t.Restricted, Allow: t.Allow, Nodes: t.Nodes}
	out.AllowAll = t.AllowAll
	out.History = t.OtherNumbers
	out.Reused = t.Reused
	if t.CHAP != nil {
		c := *t.CHAP
		if parts&Secrets == 0 {
			c.Secret, c.MutualSecret = "", ""
		}
		users := api.CHAP{User: c.User, MutualUser: c.MutualUser}
		out.CHAP = svc.deps.Targets.Seal(t.Name, users, c.Secret, c.MutualSecret)
	}
	for _, l := range t.LUNs {
		if disk, ok := disks[l.Path]; ok {
			disk.Number = l.Number
			out.LUNs = append(out.LUNs, disk)
		} else if snapshot, path, ok := protocol.CutSnapshotPath(l.Path); ok {
			p.warn("LUN %d of %s is left out: it was the snapshot %s@%s", l.Number, t.Name, path, snapshot)
		} else {
			p.warn("LUN %d of %s is left out with its image %s", l.Number, t.Name, l.Path)
		}
	}
	return out
}

// addTarget plans a target, and returns all targets as they will be with it.
func (p *Plan) addTarget(all []records.Target, wanted records.Target) ([]records.Target, error) {
	if len(wanted.LUNs) == 0 {
		return all, nil
	}
	t, err := mergeTarget(all, &wanted)
	if err != nil {
		return nil, err
	}
	at := findTarget(all, t.Name)
	out := api.RestoredTarget{Name: t.Name, Restricted: t.Restricted, Allow: t.Allow, Exists: at >= 0}
	for _, l := range wanted.LUNs {
		out.LUNs = append(out.LUNs, api.RestoredLUN{Number: l.Number, Image: p.volume.Name + "/" + l.Path})
	}
	if c := t.CHAP; c != nil {
		out.CHAP, out.Closed = &api.CHAP{User: c.User, MutualUser: c.MutualUser}, c.LacksSecret()
	}
	if t.Restricted && (!wanted.Restricted || len(t.Allow) < len(wanted.Allow)) {
		p.warn("target %s keeps its list of initiators, which is more restrictive than the saved list", t.Name)
	}
	p.Targets, p.targets = append(p.Targets, out), append(p.targets, wanted)
	if at < 0 {
		return append(all, t), nil
	}
	all[at] = t
	return all, nil
}

func (svc *Service) planTasks(ctx context.Context, p *Plan, d *Description, parts Parts) error {
	if parts&Hooks != 0 {
		p.waiting.Hooks = maps.Clone(d.Hooks)
		maps.DeleteFunc(p.waiting.Hooks, func(path string, _ records.Hook) bool {
			return p.volume.ImageSettings(path).HasHook()
		})
	}
	all, err := svc.deps.DB.ScheduleStore().List(ctx)
	if err != nil {
		return err
	}
	for i := range all {
		if s := &all[i]; s.VolumeID == p.volume.ID && s.AwaitsRestore {
			p.warn("schedule %s remains paused; after checking the images: lunarctl schedule resume %[1]s", s.Name)
		}
	}
	for i := 0; parts&Schedules != 0 && i < len(d.Schedules); i++ {
		s := definitionOf(d.Schedules[i])
		name, has := nameFor(s.Name, p.volume.ID, all, d.Schedules)
		if has {
			continue
		}
		if name != s.Name {
			p.warn("schedule %s is renamed to %s, since another volume has a schedule with the same name", s.Name, name)
		}
		s.Name = name
		p.waiting.Schedules = append(p.waiting.Schedules, s)
	}
	waiting, err := svc.deps.DB.WaitingStore().Get(ctx, p.volume.ID)
	p.addTo(&waiting)
	p.Waiting = describeWaiting(p.volume.Name, &waiting)
	return err
}

// nameFor returns the name that a schedule can have beside all, and whether the volume has it already.
func nameFor(wanted, volumeID string, all, siblings []records.Schedule) (name string, has bool) {
	name = wanted
	for n := 2; ; n++ { // it ends, since both lists do
		if name == wanted || !slices.ContainsFunc(siblings, named(name)) {
			if i := slices.IndexFunc(all, named(name)); i < 0 || all[i].VolumeID == volumeID {
				return name, i >= 0
			}
		}
		name = fmt.Sprintf("%.26s-%d", wanted, n) // a name has at most 30 bytes
	}
}

// addTo adds the plan's hooks and schedules to those that wait, in place of their namesakes.
func (p *Plan) addTo(w *records.WaitingSetup) {
	if w.Hooks == nil {
		w.Hooks = map[string]records.Hook{}
	}
	maps.Copy(w.Hooks, p.waiting.Hooks)
	for _, s := range p.waiting.Schedules {
		w.Schedules = append(slices.DeleteFunc(w.Schedules, named(s.Name)), s)
	}
	for _, t := range p.waiting.Tokens {
		w.Tokens = append(slices.DeleteFunc(w.Tokens, withID(t.ID)), t)
	}
	w.Tokens = w.Tokens[max(0, len(w.Tokens)-records.MaxAPITokens):]
	slices.SortFunc(w.Schedules, func(a, b records.Schedule) int { return cmp.Compare(a.Name, b.Name) })
}
