package health

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
)

// Status assesses the cluster. A backend's error becomes a problem in the status and does not fail
// the call, because the status is needed most when something is wrong.
func (c *Checker) Status(ctx context.Context) (api.Status, error) {
	a := c.assess(ctx)
	a.images(c.Images(ctx, ""))
	if jobs, err := c.Jobs(ctx); err == nil {
		a.JobsUnder = append(a.JobsUnder, jobs...)
	}
	a.IO = c.measureLoad(ctx)
	a.finish()
	return a.Status, ctx.Err()
}

// assess collects what is cheap enough to be checked all the time.
func (c *Checker) assess(ctx context.Context) *statusBuilder {
	a := &statusBuilder{Status: api.Status{Node: c.Node, Time: time.Now().UTC(), JobsUnder: []api.Job{}}}
	a.cluster(c.Cluster(ctx))
	a.nodes(c.Nodes(ctx))
	volumes, err := c.Volumes(ctx)
	a.volumes(volumes, err)
	if a.NodesUp > 1 {
		a.otherNodes(c.volumeDetails(ctx, volumes))
	}
	if a.NodesUp < a.Nodes { // a node that is down would show in every network
		a.unknown = append(a.unknown, networkKeys)
	} else if a.Nodes > 1 {
		a.networks(c.Networks(ctx))
	}
	a.targets(c.Targets(ctx))
	a.sessions(c.Sessions(ctx))
	a.alerts(ctx, c.Alerts)
	return a
}

// measureLoad returns the current I/O rates of all nodes, or nil if they are unknown.
func (c *Checker) measureLoad(ctx context.Context) *api.Rates {
	if c.Top == nil {
		return nil
	}
	q := api.TopQuery{Window: api.StatusWindow, Limit: 1}
	if q.Fill() != nil {
		return nil
	}
	top, err := c.Top(ctx, q)
	if err != nil {
		return nil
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
	return &sum
}

// statusBuilder collects the totals and problems of a status.
type statusBuilder struct {
	api.Status
	down    []string // names of the nodes that are not up
	unknown []string // prefixes of the keys whose problems cannot be judged now
}

// Prefixes of problems' keys. A problem has the same key whichever node sees it.
const (
	allKeys     = ""
	networkKeys = "network/"
)

// keyOfText returns a key's last part for a problem that has only a fixed text.
func keyOfText(text string) string { return fmt.Sprintf("%08x", crc32.ChecksumIEEE([]byte(text))) }

func (a *statusBuilder) add(key string, h api.Health, about, advice, format string, args ...any) {
	a.Problems = append(a.Problems, api.Problem{Key: key, Health: h, About: about, Text: fmt.Sprintf(format, args...), Advice: advice})
}

// addError records a backend's error as a problem, and reports whether there was one.
func (a *statusBuilder) addError(what string, err error) bool {
	if err != nil {
		a.add("error/"+what, api.HealthCritical, what, "", "%v", err)
	}
	return err != nil
}

func (a *statusBuilder) cluster(c api.Cluster, err error) {
	if err != nil || c.Reason != "" {
		a.unknown = append(a.unknown, allKeys)
	}
	if a.addError("cluster", err) {
		return
	}
	if c.Reason != "" {
		a.add("cluster/database", api.HealthCritical, "cluster", "`lunarctl cluster status` shows the members", "%s", c.Reason)
	}
	for _, advice := range c.Advice {
		a.add("cluster/"+keyOfText(advice), api.HealthWarning, "cluster", "", "%s", advice)
	}
}

func (a *statusBuilder) nodes(all []api.Node, err error) {
	if a.addError("nodes", err) {
		a.unknown = append(a.unknown, allKeys)
		return
	}
	a.Nodes = len(all)
	for i := range all {
		switch n := &all[i]; n.State {
		case api.NodeUp:
			a.NodesUp++
		case api.NodeDraining, api.NodeDrained:
			a.NodesUp++
			a.add("node/"+n.Name+"/drained", api.HealthNotice, n.Name,
				"`lunarctl node resume "+n.Name+"` lets it coordinate volumes again", "it is drained by order")
		case api.NodeLeaving:
			a.down = append(a.down, n.Name)
			a.add("node/"+n.Name+"/leaving", api.HealthNotice, n.Name, "", "it is leaving the cluster")
		default:
			a.down = append(a.down, n.Name)
			a.add("node/"+n.Name+"/down", api.HealthCritical, n.Name,
				"start its lunard, or `lunarctl node evict "+n.Name+"` when it is gone for good", "node %s is %s",
				n.Name, strings.ToLower(string(n.State)))
		}
	}
}

// The free space below which a volume's health is a warning, and critical.
const (
	warningFree  = 10 // percent
	criticalFree = 3
)

func (a *statusBuilder) volumes(all []api.Volume, err error) {
	if a.addError("volumes", err) {
		return
	}
	a.Volumes = len(all)
	if len(all) == 0 {
		a.add("volumes/none", api.HealthNotice, "volumes",
			"lunarctl volume add /dev/disk/by-id/DISK --name Volume1 --format xfs", "there is no volume yet")
	}
	for i := range all {
		v := &all[i]
		a.Size += v.Size
		a.Free += v.Free
		a.volumeAccess(v)
		a.volumeSpace(v)
	}
}

func (a *statusBuilder) volumeSpace(v *api.Volume) {
	key, grow := "volume/"+v.Name+"/space", "`lunarctl volume grow "+v.Name+"`"
	if v.Size == 0 {
		a.unknown = append(a.unknown, key)
		return
	}
	advice := "delete or move images or snapshots, or enlarge the LUN and run " + grow
	if v.Growable > 0 {
		advice = grow + " uses the rest of its LUN"
		a.add("volume/"+v.Name+"/growable", api.HealthNotice, v.Name, advice, "volume %s can grow by %s", v.Name, api.RoundSize(v.Growable))
	}
	switch free := v.Free * 100 / v.Size; {
	case free < criticalFree:
		a.add(key, api.HealthCritical, v.Name, advice+": writes fail when it is full", "%d%% of volume %s are free", free, v.Name)
	case free < warningFree:
		a.add(key, api.HealthWarning, v.Name, advice, "%d%% of volume %s are free", free, v.Name)
	}
}

// volumeAccess adds the problems with this node's access to a volume.
func (a *statusBuilder) volumeAccess(v *api.Volume) {
	health := api.HealthWarning
	if v.State == api.StateAbsent {
		health = api.HealthCritical
	}
	a.explain(health, v.Name, "volume "+v.Name, v.State, v.StateReason)
}

// explain adds a problem for each cause in a volume's reason, and one for its alarms.
func (a *statusBuilder) explain(health api.Health, volume, subject string, state api.State, reason api.StateReason) {
	alarms := reason.AlarmText()
	if state != api.Direct {
		subject += " is " + strings.ToLower(string(state))
		if alarms == "" && len(reason.Causes) == 0 {
			alarms = "the reason is not known"
		}
	}
	for _, c := range reason.Causes {
		a.add("volume/"+volume+"/access/"+keyOfText(c.What), health, volume,
			strings.ReplaceAll(c.Advice, "VOLUME", volume), "%s: %s", subject, c.What)
	}
	if alarms != "" {
		a.add("volume/"+volume+"/access", health, volume,
			"`lunarctl log --volume "+volume+"` tells what happened", "%s: %s", subject, alarms)
	}
}

func (a *statusBuilder) images(all []api.Image, err error) {
	if a.addError("images", err) {
		return
	}
	a.Images = len(all)
	for i := range all {
		a.Promised += all[i].Size
	}
	if a.Size > 0 && a.Promised > a.Size {
		a.add("images/promised", api.HealthNotice, "images", "watch the free space: thin images fill a volume as guests write",
			"the images promise %s, the volumes have %s", api.RoundSize(a.Promised), api.RoundSize(a.Size))
	}
}

func (a *statusBuilder) targets(all []api.Target, err error) {
	if a.addError("targets", err) {
		return
	}
	a.Targets = len(all)
	for i := range all {
		t := &all[i]
		a.LUNs += len(t.LUNs)
		if t.Reason != "" {
			a.add("targets/login", api.HealthCritical, t.Name, "`lunarctl target show "+t.Name+"` shows its settings",
				"nobody can log in to target %s: %s", t.Name, t.Reason)
		}
		if !t.Restricted && t.CHAP == nil && len(t.LUNs) > 0 {
			a.add("targets/open", api.HealthNotice, t.Name, "lunarctl target allow "+t.Name+" INITIATOR-IQN",
				"everyone who reaches target %s may log in", t.Name)
		}
		for _, l := range t.LUNs {
			if l.State == api.LUNUnavailable {
				volume, _, _ := strings.Cut(l.Image, "/")
				a.add("volume/"+volume+"/luns", api.HealthCritical, t.Name, "`lunarctl log --volume "+volume+"` tells what happened",
					"LUN %d of %s, %s, is unavailable: %s", l.Number, t.Name, l.Image, l.Reason)
			}
		}
	}
}

func (a *statusBuilder) sessions(all api.Sessions, err error) {
	if a.addError("sessions", err) {
		return
	}
	a.Sessions = len(all.Sessions)
	if len(all.Silent) > 0 {
		a.add("sessions/silent", api.HealthWarning, "sessions", "",
			"the sessions of %s are not counted: no answer", strings.Join(all.Silent, ", "))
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
