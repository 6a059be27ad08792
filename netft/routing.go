package netft

import (
	"net/netip"

	"lunar/netft/detector"
	"lunar/netft/network"
	"lunar/netft/pathmtu"
	"lunar/netft/route"
)

// pathGrade ranks the paths to a peer. Metrics decide only among paths of the same grade.
type pathGrade uint8

const (
	gradeUnusable pathGrade = iota // lost, or of a family that cannot carry the traffic
	gradeUnproven                  // nothing was heard yet
	gradeSuspect
	gradeSmallPackets // up, but it drops full-size packets
	gradeUnprobed     // up, and no full-size packet has passed yet
	gradeFull
)

// routeChoice is the path that carries the cluster's traffic to a peer.
type routeChoice struct {
	via network.Path
	hop netip.Addr // the peer's address on the path
	mtu int        // of the route; 0 is that of the interface
}

// reroute chooses the path for each peer, and sets the routes. A peer without a usable path keeps its
// route.
func (f *Fabric) reroute() bool {
	f.mu.Lock()
	view, p, peers, before := f.view, f.plan, f.peers, f.chosen
	f.mu.Unlock()
	chosen := make(map[uint16]routeChoice, len(peers))
	var routes []route.Route
	for _, peer := range peers {
		was, had := before[peer.Number]
		c, grade := f.choose(view.Networks, p, peer.Number)
		if grade == gradeUnusable {
			c = was
		}
		if grade == gradeUnusable && !had {
			continue
		}
		chosen[peer.Number] = c
		if peer.Cluster.IsValid() {
			routes = append(routes, route.Route{
				Peer: peer.Cluster, Via: c.hop, Index: c.via.Local.Interface.Index, Metric: uint32(c.via.Metric / 2), MTU: c.mtu,
			})
		}
		if was.via.Network != c.via.Network {
			f.log.Info("cluster traffic goes over another network",
				"node", peer.Name, "network", c.via.Network, "before", was.via.Network)
		}
	}
	f.mu.Lock()
	f.chosen = chosen
	f.mu.Unlock()
	return f.setRoutes(routes, p)
}

func (f *Fabric) setRoutes(routes []route.Route, p heartbeatPlan) bool {
	if f.routes == nil {
		return true
	}
	var names []string
	for _, i := range p.interfaces {
		names = append(names, i.Name)
	}
	err := f.routes.Set(routes, names)
	f.warnOnce("a route to a peer could not be set", err)
	return err == nil
}

// choose returns the path with the lowest metric among those of the best grade, and that grade.
func (f *Fabric) choose(networks []network.Network, p heartbeatPlan, peer uint16) (routeChoice, pathGrade) {
	best := gradeUnusable
	candidates := map[string]detector.Path{} // of that grade, by network
	for _, via := range network.Paths(networks, f.o.Number, peer) {
		for _, family := range []detector.Family{detector.IPv4, detector.IPv6} {
			path := detector.Path{Peer: peer, Network: p.numbers[via.Network], Family: family}
			grade := f.grade(p, via, path)
			if grade > best {
				best = grade
				clear(candidates)
			}
			if _, taken := candidates[via.Network]; grade == best && !taken {
				candidates[via.Network] = path
			}
		}
	}
	if best == gradeUnusable {
		return routeChoice{}, best
	}
	choice, _ := network.Choose(networks, f.o.Number, peer, func(name string) bool {
		_, ok := candidates[name]
		return ok
	})
	via := choice.Cluster
	path := candidates[via.Network]
	mtu := routeMTU(via.Local.Interface.MTU, p.carriers[path], f.heartbeats.PathMTU(path))
	return routeChoice{via: via, hop: f.remote(path), mtu: mtu}, best
}

// grade rates a path. An interface without carrier is unusable at once, ahead of the detector.
func (f *Fabric) grade(p heartbeatPlan, via network.Path, path detector.Path) pathGrade {
	if _, carries := p.carriers[path]; !carries || !via.Local.Interface.Running() {
		return gradeUnusable
	}
	f.detectorMu.Lock()
	state := f.detector.Path(path)
	f.detectorMu.Unlock()
	switch mtu := f.heartbeats.PathMTU(path).State; {
	case state < detector.Unproven:
		return gradeUnusable
	case state == detector.Unproven:
		return gradeUnproven
	case state == detector.Suspect:
		return gradeSuspect
	case mtu == pathmtu.Blocked:
		return gradeSmallPackets
	case mtu == pathmtu.Unknown:
		return gradeUnprobed
	}
	return gradeFull
}

// routeMTU returns the MTU of a route, or 0 if that of the local interface will do. shared is the
// smaller MTU of the path's two ends. TCP negotiates its segment size only once, so a connection that
// moves here from another network learns of a smaller MTU only from the route.
func routeMTU(local, shared int, probed pathmtu.Result) int {
	if probed.State == pathmtu.Blocked {
		shared = min(shared, max(probed.Largest, network.MinIPv6MTU))
	}
	if shared >= local {
		return 0
	}
	return shared
}
