package netft

import (
	"net/netip"
	"slices"

	"lunar/netft/detector"
	"lunar/netft/heartbeat"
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

// routeChoice is the path that carries the cluster's traffic to a peer. The zero value is none.
type routeChoice struct {
	via network.Path
	hop netip.Addr // the peer's address on the path
	mtu int        // of the route; 0 is that of the interface
}

// reroute chooses the path for each peer, and sets the routes. A peer that no heartbeats reach is
// searched for, and is routed to where it answers. If it does not, it keeps its route.
func (f *Fabric) reroute() bool {
	f.mu.Lock()
	view, p, peers, before, fallbacksBefore := f.view, f.plan, f.peers, f.chosen, f.fallbacks
	f.mu.Unlock()
	chosen := make(map[uint16]routeChoice, len(peers))
	var routes []route.Route
	var missing []uint16
	var fallbacks []FallbackRoute
	for _, peer := range peers {
		c, grade := f.choose(view.Networks, p, peer.Number)
		if grade == gradeUnusable {
			c = before[peer.Number]
		}
		chosen[peer.Number] = c
		if was := before[peer.Number].via.Network; was != c.via.Network {
			f.log.Info("cluster traffic goes over another network", "node", peer.Name, "network", c.via.Network, "before", was)
		}
		if f.routes == nil || !peer.Cluster.IsValid() {
			continue
		}
		r := route.Route{Peer: peer.Cluster, Via: c.hop, Index: c.via.Local.Interface.Index, Metric: uint32(c.via.Metric / 2), MTU: c.mtu}
		if grade <= gradeUnproven {
			missing = append(missing, peer.Number)
			if found, name, ok := f.fallbackRoute(peer, p); ok {
				r = found
				fallbacks = append(fallbacks, FallbackRoute{Peer: peer.Name, Interface: name, Address: r.Via})
			}
		}
		if r.Via.IsValid() {
			routes = append(routes, r)
		}
	}
	for _, r := range fallbacks {
		if !slices.Contains(fallbacksBefore, r) {
			f.log.Warn("a peer was found at an unregistered address",
				"node", r.Peer, "interface", r.Interface, "address", r.Address)
		}
	}
	f.heartbeats.Locate(missing, f.o.Cluster.Is4())
	f.mu.Lock()
	f.chosen = chosen
	f.fallbacks = fallbacks
	f.mu.Unlock()
	return f.setRoutes(routes, p)
}

// fallbackRoute returns a route to where a missing peer answers, and the name of its interface. Nothing
// probes that path, so it gets the smallest MTU.
func (f *Fabric) fallbackRoute(peer Peer, p heartbeatPlan) (r route.Route, name string, ok bool) {
	at, found := f.heartbeats.Located(peer.Number)
	i := slices.IndexFunc(p.interfaces, func(i heartbeat.Interface) bool { return i.Index == at.Interface })
	if !found || i < 0 {
		return r, "", false
	}
	r = route.Route{Peer: peer.Cluster, Via: at.Address, Index: at.Interface, Metric: network.MaxMetric, MTU: network.MinIPv6MTU}
	return r, p.interfaces[i].Name, true
}

// FallbackRoutes lists the peers that are reached although no heartbeats pass. The caller must not
// modify the result.
func (f *Fabric) FallbackRoutes() []FallbackRoute {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.fallbacks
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
