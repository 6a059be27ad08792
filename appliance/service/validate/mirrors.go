package validate

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror"
	"lunar/datapath/gate/gateproc"
)

// mirrorFault returns why this node cannot run a mirror, or "". It asks only if the node has a copy, because the
// question loads kernel modules.
func (val *Validator) mirrorFault(ctx context.Context) string {
	mirrors := val.deps.Membership.LastView(ctx).Mirrors
	for id := range mirrors {
		if m := mirrors[id]; m.Copy(val.deps.Node) == nil {
			continue
		}
		if val.sharedKernel {
			return "it shares its kernel with other nodes (storage.shared_kernel)"
		}
		if err := mirror.CheckKernel(ctx); err != nil {
			return err.Error()
		}
		break
	}
	return ""
}

// eachSharedVolume is eachVolume without the mirrored volumes, which have no SAN paths and no reservations.
func (ck *clusterChecker) eachSharedVolume(do func(id, name string)) {
	ck.eachVolume(func(id, name string) {
		if ck.mirrors[id] == nil {
			do(id, name)
		}
	})
}

// addOfSharedVolumes is add for a check of shared disks, which may have nothing to look at.
func (ck *clusterChecker) addOfSharedVolumes(name, good string, bad []api.Check) {
	switch {
	case len(bad) > 0:
	case len(ck.volumes) == 0:
		good = "there are no volumes yet"
	case len(ck.volumes) == len(ck.mirrors):
		bad = []api.Check{{Outcome: api.Pass, Found: "not applicable: all volumes are mirrored", NotApplicable: true}}
	case len(ck.mirrors) > 0:
		good += ", apart from the mirrors"
	}
	ck.add(name, good, bad)
}

// mayCoordinate returns the storage nodes that could mount a volume.
func (ck *clusterChecker) mayCoordinate(id string) []string {
	m := ck.mirrors[id]
	return slices.DeleteFunc(ck.storageNodes(), func(node string) bool { return m != nil && m.Copy(node) == nil })
}

// mirrorCopies checks the kernel of each node with a copy, and that each mirror is redundant. It adds no result to a
// cluster without mirrors.
func (ck *clusterChecker) mirrorCopies() {
	if len(ck.mirrors) == 0 {
		return
	}
	var bad []api.Check
	for _, node := range ck.storageNodes() {
		if fault := ck.facts[node].MirrorFault; fault != "" {
			bad = append(bad, failure("", "%s cannot hold a mirror's copy: %s", node, fault))
		}
	}
	ck.eachVolume(func(id, name string) {
		if m := ck.mirrors[id]; m != nil {
			bad = append(bad, ck.mirrorFindings(id, name, m)...)
		}
	})
	ck.add("mirrors", "every mirrored volume has two current copies", bad)
}

func (ck *clusterChecker) mirrorFindings(id, name string, m *records.Mirror) (bad []api.Check) {
	advice := "`lunarctl volume show " + name + "` shows the copies, and `lunarctl status` what to do"
	switch len(m.Current) {
	case 0:
		bad = append(bad, failure(advice, "no copy of %s is known to be current", name))
	case 1:
		bad = append(bad, warning(advice, "%s has only one current copy, on %s", name, m.Current[0]))
	}
	for _, node := range ck.storageNodes() {
		if v := ck.facts[node].Volumes[id]; v.State != api.Direct && v.State != api.Redirected {
			bad = append(bad, failure(advice, "%s cannot serve %s: %s", node, name, orUnknown(v.Reason)))
		}
	}
	return bad
}

// mirrorPorts returns the TCP port of the gate processes if two nodes have copies of the same mirror.
func (ck *clusterChecker) mirrorPorts(node, peer string) []uint16 {
	for _, m := range ck.mirrors {
		if m.Copy(node) != nil && m.Copy(peer) != nil {
			return []uint16{gateproc.Port}
		}
	}
	return nil
}
