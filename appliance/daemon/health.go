package daemon

import (
	"context"
	"crypto/x509"
	"maps"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/expiry"
	"lunar/appliance/service/health"
	"lunar/appliance/service/hostpaths"
	"lunar/appliance/service/machines"
	"lunar/appliance/service/problemkind"
	"lunar/appliance/service/sanpaths"
	"lunar/appliance/service/stats"
	"lunar/datapath/protocol"
)

// hostPathGrace is how long a host's session may be missing. Tests shorten it.
var hostPathGrace = hostpaths.DefaultGrace

// certificateInterval is how often the certificate files are read, unless alerts.delay is shorter.
const certificateInterval = 10 * time.Second

// buildMonitors builds the parts that watch paths and expiry dates. They use the later parts only once they run.
func (d *Daemon) buildMonitors(p *nodeParts) {
	node := d.config.Node.Name
	p.sampler = health.NewSampler(node)
	p.bounds = health.NewBoundMonitor(node, d.bounds())
	p.networkMonitor = &machines.NetworkMonitor{Node: node, Agent: p.machines.Local}
	p.sanPaths = sanpaths.NewMonitor(sanpaths.Deps{
		Node: node, Log: d.log, StateDir: d.config.StateDir, Events: p.events, Peers: p.peers, Volumes: p.volumes,
	})
	p.hosts = hostpaths.NewService(hostpaths.Deps{
		History: d.hostHistory, Events: p.events, Peers: p.peers, Sessions: p.sessions,
		Targets: p.targets, Directory: d.db.HostDirectory,
		Nodes: func(ctx context.Context) ([]api.Node, error) { return p.clusterOps.Nodes(ctx) },
	})
	p.history = stats.NewHistory(stats.HistoryDeps{
		Node: node, Log: d.log, StateDir: d.config.StateDir, Tracing: d.tracing, Peers: p.peers, Exports: p.exports,
		HostNames: p.hosts.Names, LocalVolumes: p.volumes,
		Volumes: func(ctx context.Context) ([]api.Volume, error) { return p.volumeOps.Volumes(ctx) },
	})
	p.expiry = expiry.NewMonitor(expiry.Deps{
		Node: node, Interval: min(certificateInterval, time.Duration(d.config.Alerts.Delay)),
		Files: d.certificateFiles, NodeCertificate: d.db.NodeCertificate, ClusterAuthority: d.db.CA,
		NodeAuthority:      func() *x509.Certificate { return p.remote.OwnAuthority() },
		Tokens:             func(ctx context.Context) ([]api.AccessToken, error) { return p.tokens.APITokens(ctx) },
		ChannelAuthorities: p.notifier.ChannelAuthorities,
	})
}

// certificateFiles returns the PEM files of the configuration that are in use.
func (d *Daemon) certificateFiles() []expiry.File {
	c := &d.config
	files := []expiry.File{
		{Setting: "oidc.issuer_ca_file", Path: c.OIDC.IssuerCAFile},
		{Setting: "cluster.ca_file", Path: c.Cluster.CAFile},
		{Setting: "cluster.cert_file", Path: c.Cluster.CertFile, KeyPath: c.Cluster.KeyFile},
	}
	apiOn := d.parts.remote.Address() != ""
	if apiOn {
		files = append(files, expiry.File{Setting: "api.cert_file", Path: c.API.CertFile, KeyPath: c.API.KeyFile})
	}
	if d.parts.console.Enabled() || apiOn && c.API.CertFile == "" {
		files = append(files, expiry.File{Setting: "web.cert_file", Path: c.Web.CertFile, KeyPath: c.Web.KeyFile})
	}
	return slices.DeleteFunc(files, func(f expiry.File) bool { return f.Path == "" })
}

// problemSources lists the services that report their own problems.
func (d *Daemon) problemSources() health.Sources {
	p := d.parts
	return health.Sources{
		Node: []health.NodeSource{
			p.san.Problems, p.fenceDevices.Problems, p.networkMonitor.Problems,
			p.sanPaths.Problems, p.expiry.NodeProblems, d.listenerProblems, d.fenceAgentProblems, d.extentMapProblems,
			p.bounds.Problems, d.coordinatorProblems,
		},
		Forecast: p.history.Forecast,
		Backups:  p.schedules.BackupProblems,
		Cluster: []health.ClusterSource{
			d.webSetup.Problems,
			p.approver.Problems, p.replicas.Problems, p.moves.Problems, p.images.Problems,
			p.hosts.Problems, p.expiry.ClusterProblems, d.oldNodeProblems, p.snapshots.Problems, p.rollout.Problems,
			d.foreignLUNProblems,
		},
	}
}

// foreignLUNProblems reports the targets whose hosts a token has chosen, and that serve images outside its scope.
func (d *Daemon) foreignLUNProblems(ctx context.Context) (problems []api.Problem, unknown []string) {
	found, err := d.parts.targets.ForeignLUNs(ctx)
	for _, l := range found {
		problems = append(problems, problemkind.TargetForeignLUN.Newf(problemkind.Subject{Target: l.Target},
			"target %s was created by token %s, which may not use its LUN %d", l.Target, l.Token, l.Number))
	}
	return problems, problemkind.TargetForeignLUN.UnknownIf(err)
}

// listenerProblems reports a remote API or a console that is turned on and cannot listen.
func (d *Daemon) listenerProblems() (problems []api.Problem) {
	node := d.config.Node.Name
	for _, l := range []struct{ id, title, fault string }{
		{"api", "the remote API", d.parts.remote.Fault()},
		{"web", "the web console", d.parts.console.Fault()},
	} {
		if l.fault != "" {
			problems = append(problems, problemkind.ListenerDown.Newf(problemkind.Subject{Name: node, ID: l.id},
				"%s of node %s cannot listen: %s", l.title, node, l.fault))
		}
	}
	return problems
}

// fenceAgentProblems reports the members that this node's agents cannot fence. A volume would wait for such a
// member until it returns.
func (d *Daemon) fenceAgentProblems() []api.Problem {
	agents, m := d.parts.attacher.FenceAgents(), d.parts.membership.Current()
	stored := agents.StoredNodes()
	if !agents.Configured() && len(stored) == 0 || m == nil {
		return nil
	}
	var missing []string
	for _, other := range m.Others() {
		if !agents.Covers(other.Name) && !slices.Contains(stored, other.Name) {
			missing = append(missing, other.Name)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	node := d.config.Node.Name
	return []api.Problem{problemkind.FenceAgentMissing.Newf(problemkind.Subject{Name: node},
		"node %s has no fence agent for %s", node, strings.Join(missing, ", "))}
}

// coordinatorProblems reports stalled snapshots, and nodes whose fencing waits for the end of fence.boot_grace.
func (d *Daemon) coordinatorProblems() (problems []api.Problem) {
	for _, s := range d.parts.failover.StalledSnapshots() {
		problems = append(problems, problemkind.SnapshotStalled.Newf(problemkind.Subject{Name: s.Volume, ID: s.Name},
			"snapshot %s@%s cannot be finished, and writes to its images may fail: %s", s.Volume, s.Name, s.Stalled))
	}
	until := d.parts.failover.AwaitedNodes()
	for _, name := range slices.Sorted(maps.Keys(until)) {
		problems = append(problems, problemkind.NodeAwaited.Newf(problemkind.Subject{Name: name},
			"volumes are waiting for node %s, which has not returned from the outage; it will be fenced at %s",
			name, until[name].UTC().Format("15:04:05 UTC")))
	}
	return problems
}

// shortMapWait is how long an image may wait for its extent map before that is a problem.
const shortMapWait = time.Second

// extentMapProblems reports the images and handovers that wait while this node reads extent maps.
func (d *Daemon) extentMapProblems() (problems []api.Problem) {
	node := d.config.Node.Name
	for _, w := range d.parts.failover.MapWaits() {
		volume := w.Volume.Name()
		for _, path := range slices.Sorted(maps.Keys(w.Images)) {
			if time.Since(w.Images[path]) >= shortMapWait {
				name := imageName(volume, path)
				problems = append(problems, problemkind.ImageLoading.Newf(problemkind.Subject{Name: node, ID: name},
					"image %s is fragmented, and its I/O waits while node %s reads its extent map", name, node))
			}
		}
		if len(w.HandOver) > 0 {
			problems = append(problems, problemkind.HandoverWaiting.Newf(problemkind.Subject{Name: node, ID: volume},
				"node %s will hand over volume %s once it has read the extent map of %s", node, volume,
				strings.Join(w.HandOver, ", ")))
		}
	}
	return problems
}

// imageName returns VOLUME/PATH, or VOLUME/PATH@SNAPSHOT for a protocol.SnapshotPath.
func imageName(volume, path string) string {
	if snapshot, image, ok := protocol.CutSnapshotPath(path); ok {
		path = image + "@" + snapshot
	}
	return volume + "/" + path
}

// startMonitors runs the monitors until ctx ends. Hosts can log in by now.
func (d *Daemon) startMonitors(ctx context.Context, checker *health.Checker) {
	p := d.parts
	d.tasks.Go(func() { p.sanPaths.Run(ctx) })
	d.tasks.Go(func() { p.san.Run(ctx) })
	d.tasks.Go(func() { p.networkMonitor.Run(ctx) })
	d.tasks.Go(func() { p.bounds.Run(ctx) })
	d.tasks.Go(func() { p.expiry.Run(ctx) })
	d.tasks.Go(func() { p.history.RecordIO(ctx) })
	d.tasks.Go(func() { p.history.RecordCapacity(ctx) })
	d.tasks.Go(func() { p.rollout.Run(ctx) })
	d.tasks.Go(func() { d.hostHistory.Run(ctx, p.sessions.Local) })
	d.tasks.Go(func() { p.sampler.Run(ctx, checker.ProblemSource().Problems) })
}
