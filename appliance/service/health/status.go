package health

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/appliance/service/problemkind"
)

// Status assesses the cluster. A backend's error becomes a problem in the status and does not fail
// the call, because the status is needed most when something is wrong.
func (c *Checker) Status(ctx context.Context) (api.Status, error) {
	var jobs []api.Job
	var replicas []api.Replica
	var lists sync.WaitGroup // they wait for the same silent nodes as the assessment
	limited, cancel := context.WithTimeout(ctx, problemQueryLimit)
	defer cancel()
	lists.Go(func() { jobs, _ = c.Jobs(limited) })
	if c.Replicas != nil {
		lists.Go(func() { replicas, _ = c.Replicas(limited) })
	}
	a := c.assess(ctx)
	if slices.Contains(a.unknown, allKeys) { // the database does not answer
		cancel()
	}
	images, err := c.listImages(ctx, a)
	a.images(images, err)
	a.backups(ctx, c, images, err == nil)
	lists.Wait()
	a.JobsUnder = append(a.JobsUnder, jobs...)
	a.Replicas = replicas
	var silent []string
	a.IO, silent = c.measureLoad(ctx)
	a.addSilent(silent)
	if c.SnapshotSpaces != nil {
		a.Snapshots = c.SnapshotSpaces(ctx, a.usable)
	}
	a.finish()
	a.markSilenced(ctx, c.Alerts)
	return a.Status, ctx.Err()
}

// listImages lists the images of all volumes whose array is not paused. Listing those would wait for the disk.
// Beside a critical problem it gives up early: a listing waits a minute for each volume without a coordinator, and the
// status has to tell why there is none.
func (c *Checker) listImages(ctx context.Context, a *statusBuilder) (all []api.Image, _ error) {
	if slices.ContainsFunc(a.Problems, func(p api.Problem) bool { return p.Health == api.HealthCritical }) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, problemQueryLimit)
		defer cancel()
	}
	if !a.arrayPaused {
		return c.Images(ctx, "")
	}
	for _, name := range a.online {
		images, err := c.Images(ctx, name)
		if err != nil {
			return nil, err
		}
		all = append(all, images...)
	}
	return all, nil
}

// assess collects what is cheap enough to be checked all the time.
func (c *Checker) assess(ctx context.Context) *statusBuilder {
	a := &statusBuilder{Status: api.Status{Node: c.Node, Time: time.Now().UTC(), JobsUnder: []api.Job{}}}
	a.forecast = c.Sources.Forecast
	a.cluster(c.Cluster(ctx))
	a.nodes(c.Nodes(ctx))
	a.keepProblemsOfAbsentNodes()
	c.assessVolumes(ctx, a)
	if a.NodesUp < a.Nodes { // a node that is down would show in every network
		a.unknown = append(a.unknown, problemkind.NetworkDown.KeyPrefix())
		if a.NodesUp > 1 {
			all, _ := c.Networks(ctx) // no answer is unknown too
			a.networksOfRemainingNodes(all)
		}
	} else if a.Nodes > 1 {
		a.networks(c.Networks(ctx))
	}
	a.targets(c.Targets(ctx))
	a.sessions(c.Sessions(ctx))
	a.nodeSources(c.Sources.Node)
	a.clusterSources(ctx, c.Sources.Cluster)
	a.alerts(ctx, c.Alerts)
	a.excuseDrainedNodes()
	return a
}

// measureLoad returns the current I/O rates of all nodes, or nil if they are unknown, and the nodes that
// did not answer.
func (c *Checker) measureLoad(ctx context.Context) (_ *api.Rates, silent []string) {
	if c.Top == nil {
		return nil, nil
	}
	q := api.TopQuery{Window: api.StatusWindow, Limit: 1}
	if q.Fill() != nil {
		return nil, nil
	}
	top, err := c.Top(ctx, q)
	if err != nil {
		return nil, nil
	}
	var sum api.Rates
	for i := range top.Nodes {
		n := &top.Nodes[i]
		for _, f := range []struct{ to, from *api.Flow }{
			{&sum.Read, &n.Read}, {&sum.Write, &n.Write}, {&sum.Other, &n.Other}, {&sum.All, &n.All},
		} {
			f.to.IOPS += f.from.IOPS
			f.to.Bandwidth += f.from.Bandwidth
			f.to.P50, f.to.P99, f.to.Max = max(f.to.P50, f.from.P50), max(f.to.P99, f.from.P99), max(f.to.Max, f.from.Max)
		}
	}
	return &sum, top.Silent
}

// statusBuilder collects the totals and problems of a status.
type statusBuilder struct {
	api.Status
	usable  []string // names of the volumes whose I/O runs on this node
	down    []string // names of the nodes that are not up
	unknown []string // prefixes of the keys whose problems cannot be judged now

	forecast Forecast // may be nil

	inMaintenance []string // names of the nodes that were drained within the last day

	volumeNames []string
	online      []string // those of them that this node can use
	arrayPaused bool     // no node reaches the disk of some volume
}

// allKeys is the prefix of every problem's key.
const allKeys = ""

// noSubject is for the kinds of problems that are about no single object.
var noSubject problemkind.Subject

func named(name string) problemkind.Subject { return problemkind.Subject{Name: name} }

func (a *statusBuilder) addf(kind *problemkind.Kind, s problemkind.Subject, format string, args ...any) {
	a.Problems = append(a.Problems, kind.Newf(s, format, args...))
}

// addError records a backend's error as a problem, and reports whether there was one.
func (a *statusBuilder) addError(kind *problemkind.Kind, err error) bool {
	if err != nil {
		a.addf(kind, noSubject, "%v", err)
	}
	return err != nil
}

func (a *statusBuilder) cluster(c api.Cluster, err error) {
	if err != nil || c.Reason != "" {
		a.unknown = append(a.unknown, allKeys)
	}
	if a.addError(problemkind.ClusterUnknown, err) {
		return
	}
	if c.Reason != "" {
		a.addf(problemkind.ClusterDatabase, noSubject, "%s", c.Reason)
	}
	for i, advice := range c.Advice {
		a.addf(problemkind.ClusterAdvice, problemkind.Subject{ID: c.AdviceIDs[i]}, "%s", advice)
	}
}

func (a *statusBuilder) nodes(all []api.Node, err error) {
	if a.addError(problemkind.NodesUnknown, err) {
		a.unknown = append(a.unknown, allKeys)
		return
	}
	a.Nodes = len(all)
	for i := range all {
		a.Witness = a.Witness || all[i].Name == a.Node && all[i].Role == config.RoleWitness
		if all[i].Maintenance {
			a.inMaintenance = append(a.inMaintenance, all[i].Name)
		}
		switch n := &all[i]; n.State {
		case api.NodeUp:
			a.NodesUp++
		case api.NodeDraining, api.NodeDrained:
			a.NodesUp++
			a.addf(problemkind.NodeDrained, named(n.Name), "it was drained by an administrator (maintenance mode)")
		case api.NodeLeaving:
			a.down = append(a.down, n.Name)
			a.addf(problemkind.NodeLeaving, named(n.Name), "it is leaving the cluster")
		default:
			a.down = append(a.down, n.Name)
			a.nodeDown(n)
		}
	}
}

// The free space below which a volume's health is a warning, and critical.
const (
	warningFree  = 10 // percent
	criticalFree = 3
)

func (a *statusBuilder) volumes(all []api.Volume, err error) {
	if a.addError(problemkind.VolumesUnknown, err) {
		return
	}
	a.Volumes = len(all)
	if len(all) == 0 && !a.Witness {
		a.addf(problemkind.NoVolume, noSubject, "there is no volume yet")
	}
	for i := range all {
		v := &all[i]
		a.Size += v.Size
		a.Free += v.Free
		if v.State == api.Direct || v.State == api.Redirected {
			a.usable = append(a.usable, v.Name)
		}
		paused := v.HasCause(api.CauseArrayPause)
		a.arrayPaused = a.arrayPaused || paused
		if a.volumeNames = append(a.volumeNames, v.Name); v.Size > 0 && !paused {
			a.online = append(a.online, v.Name)
		} else {
			a.Uncounted = append(a.Uncounted, v.Name)
		}
		a.volumeAccess(v)
		a.mirror(v)
		a.volumeSpace(v)
		a.volumeForecast(v)
	}
}

func (a *statusBuilder) volumeSpace(v *api.Volume) {
	volume, low, full := named(v.Name), problemkind.VolumeLow, problemkind.VolumeFull
	if v.Size == 0 {
		a.unknown = append(a.unknown, low.Key(volume))
		return
	}
	if v.Growable > 0 {
		low, full = problemkind.VolumeLowGrowable, problemkind.VolumeFullGrowable
		a.addf(problemkind.VolumeGrowable, volume, "volume %s can grow by %s", v.Name, api.RoundSize(v.Growable))
	}
	switch free := v.Free * 100 / v.Size; {
	case free < criticalFree:
		a.addf(full, volume, "only %d%% of volume %s is free", free, v.Name)
	case free < warningFree:
		a.addf(low, volume, "only %d%% of volume %s is free", free, v.Name)
	}
}

// volumeAccess adds the problems with this node's access to a volume.
func (a *statusBuilder) volumeAccess(v *api.Volume) {
	kind := problemkind.VolumeAlarm
	if v.State == api.StateAbsent || v.HasCause(api.CauseArrayPause) {
		kind = problemkind.VolumeUnavailable
	}
	a.explain(kind, v.Name, "volume "+v.Name, v.State, v.StateReason)
}

// releasedCauseIDs has the IDs that released keys contain. The ID of any other cause is its name.
var releasedCauseIDs = map[api.CauseName]string{
	api.CauseUserRequest:        "9e96ebe2",
	api.CauseNoDiskConnectivity: "130c0f76",
	api.CauseBackup:             "7dd7f8e1",
	api.CauseMaintenance:        "bb8db299",
	api.CauseInitialisingLayout: "08b0b621",
	api.CauseFenced:             "7ae446de",
	api.CauseLeaseLost:          "5367c457",
	api.CauseSharedKernel:       "d928f3f3",
	api.CauseArrayPause:         "2b3bb8ba",
	api.CauseMirrorUnserved:     "0d1453d6",
}

// explain adds a problem for each cause in a volume's reason, and one of that kind for its alarms.
// Their texts begin with lead.
func (a *statusBuilder) explain(kind *problemkind.Kind, volume, lead string, state api.State, reason api.StateReason) {
	alarms := reason.AlarmText()
	if state != api.Direct {
		lead += " is " + strings.ToLower(string(state))
		if alarms == "" && len(reason.Causes) == 0 {
			alarms = "the reason is not known"
		}
	}
	causeKind := problemkind.VolumeCause
	if kind == problemkind.VolumeUnavailable {
		causeKind = problemkind.VolumeUnavailableCause
	}
	for _, c := range reason.Causes {
		if c.Name == api.CauseMirror && state != api.Redirected { // Until 0.10: 0.8 names no other cause.
			c = api.CausesNamed(string(api.CauseMirrorUnserved))[0]
		}
		if c.Name == api.CauseMirror || c.Name == api.CauseMirrorUnserved && (len(reason.Causes) > 1 || alarms != "") {
			continue // every node but a mirror's coordinator has the first, and the second follows from the rest
		}
		subject := problemkind.Subject{Name: volume, ID: cmp.Or(releasedCauseIDs[c.Name], string(c.Name))}
		p := causeKind.Newf(subject, "%s: %s", lead, c.What)
		p.Advice = strings.ReplaceAll(c.Advice, "VOLUME", volume)
		a.Problems = append(a.Problems, p)
	}
	if alarms != "" {
		a.addf(kind, named(volume), "%s: %s", lead, alarms)
	}
}

func (a *statusBuilder) images(all []api.Image, err error) {
	if a.addError(problemkind.ImagesUnknown, err) {
		return
	}
	a.Images = len(all)
	for i := range all {
		a.Promised += all[i].Size
	}
	if a.Size > 0 && a.Promised > a.Size {
		a.addf(problemkind.ImagesOverpromised, noSubject,
			"storage is overcommitted: the images total %s, and the volumes have a capacity of %s",
			api.RoundSize(a.Promised), api.RoundSize(a.Size))
	}
}

func (a *statusBuilder) targets(all []api.Target, err error) {
	if a.addError(problemkind.TargetsUnknown, err) {
		return
	}
	a.Targets = len(all)
	for i := range all {
		t := &all[i]
		target := problemkind.Subject{Target: t.Name}
		a.LUNs += len(t.LUNs)
		if t.Reason != "" {
			a.addf(problemkind.TargetClosed, target, "no host can log in to target %s: %s", t.Name, t.Reason)
		}
		if !t.Restricted && t.CHAP == nil && len(t.LUNs) > 0 {
			kind := problemkind.TargetOpen
			if t.AllowAll {
				kind = problemkind.TargetAllowsAll
			}
			a.addf(kind, target, "any host that can reach target %s may log in", t.Name)
		}
		for _, l := range t.LUNs {
			if l.State == api.LUNUnavailable {
				volume, _, _ := strings.Cut(l.Image, "/")
				a.addf(problemkind.LUNUnavailable, problemkind.Subject{Name: volume, Target: t.Name},
					"LUN %d of %s, %s, is unavailable: %s", l.Number, t.Name, l.Image, l.Reason)
			}
		}
	}
}

func (a *statusBuilder) sessions(all api.Sessions, err error) {
	if a.addError(problemkind.SessionsUnknown, err) {
		return
	}
	a.Sessions = len(all.Sessions)
	a.addSilent(all.Silent)
	if len(all.Silent) > 0 {
		a.addf(problemkind.SessionsSilent, noSubject,
			"the sessions of %s are not counted: no response", strings.Join(all.Silent, ", "))
	}
}

// addSilent notes nodes that a total lacks. Those that are down serve no host, so nothing of theirs is missing.
func (a *statusBuilder) addSilent(nodes []string) {
	for _, node := range nodes {
		if !slices.Contains(a.down, node) && !slices.Contains(a.Silent, node) {
			a.Silent = append(a.Silent, node)
		}
	}
}

var healthOrder = []api.Health{api.HealthOK, api.HealthNotice, api.HealthWarning, api.HealthCritical}

// finish sorts the problems and sets the overall health to that of the worst, ignoring notices.
func (a *statusBuilder) finish() {
	rank := func(h api.Health) int { return slices.Index(healthOrder, h) }
	slices.SortStableFunc(a.Problems, func(x, y api.Problem) int { return rank(y.Health) - rank(x.Health) })
	a.Health = api.HealthOK
	if len(a.Problems) > 0 && a.Problems[0].Health != api.HealthNotice {
		a.Health = a.Problems[0].Health
	}
	if a.Problems == nil {
		a.Problems = []api.Problem{}
	}
}
