package validate

import (
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// mirrorVolume makes Volume1 a healthy mirror that n1 coordinates.
func mirrorVolume(ck *clusterChecker) {
	ck.mirrors = map[string]*records.Mirror{"id": {
		Copies: []records.MirrorCopy{{Node: "n1"}, {Node: "n2"}}, Current: []string{"n1", "n2"},
	}}
	ck.facts["n1"].Volumes["id"] = volumeFacts{State: api.Direct, XFSFeatures: 0xeb}
	ck.facts["n2"].Volumes["id"] = volumeFacts{State: api.Redirected, Reason: string(api.CauseMirror)}
	setKernel(ck, "n1", "6.12.0")
	setKernel(ck, "n2", "6.12.0")
}

func setKernel(ck *clusterChecker, node, release string) {
	f := ck.facts[node]
	f.Kernel = release
	ck.facts[node] = f
}

func TestMirrorFindings(t *testing.T) {
	for want, change := range map[string]func(*clusterChecker){
		"": func(*clusterChecker) {},
		"Volume1 has only one current copy, on n1": func(ck *clusterChecker) {
			m := ck.mirrors["id"]
			m.Copies = m.Copies[:1]
			m.Current = m.Current[:1]
			setKernel(ck, "n2", "6.1.0") // too old for the volume, but the node has no copy
		},
		"no copy of Volume1 is known to be current": func(ck *clusterChecker) { ck.mirrors["id"].Current = nil },
		"n2 cannot serve Volume1: gone": func(ck *clusterChecker) {
			ck.facts["n2"].Volumes["id"] = volumeFacts{State: api.StateAbsent, Reason: "gone"}
		},
		"n2 cannot hold a mirror's copy: no module": func(ck *clusterChecker) {
			f := ck.facts["n2"]
			f.MirrorFault = "no module"
			ck.facts["n2"] = f
		},
	} {
		var found []string
		for _, c := range findingsAfter(func(ck *clusterChecker) { mirrorVolume(ck); change(ck) }) {
			if c.Outcome != api.Pass {
				found = append(found, c.Found)
			}
		}
		if got := strings.Join(found, "; "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestFirewallMustAdmitTheMirrorsPort(t *testing.T) {
	blocked := func(c api.Check) bool { return strings.Contains(c.Found, "on n2 blocks 3348/tcp for n1") }
	checks := findingsAfter(func(ck *clusterChecker) {
		mirrorVolume(ck)
		ck.members[0].Address = "fd00::1"
		f := ck.facts["n2"]
		f.Host = &hostFacts{Firewall: &firewallFacts{Accepts: true, Rules: []firewallRule{{Ports: "3348"}}}}
		ck.facts["n2"] = f
	})
	if !slices.ContainsFunc(checks, blocked) {
		t.Errorf("%+v", checks)
	}
}
