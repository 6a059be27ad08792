package networks

import (
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// awaitEvent waits until the cluster's log has such an event about a node.
func (b *testCluster) awaitEvent(node, kind string) {
	b.t.Helper()
	labtest.Check(b.t, lab.Poll(settleLimit, func() error {
		text, err := b.Nodes[1].Ctl(b.ctx, "log")
		if err == nil && !slices.ContainsFunc(strings.Split(text, "\n"), func(l string) bool {
			return strings.Contains(l, kind+": ") && (strings.Contains(l, "node "+node+" ") || strings.Contains(l, "node "+node+":"))
		}) {
			err = &missingEventError{kind, text}
		}
		return err
	}))
}

type missingEventError struct{ kind, text string }

func (m *missingEventError) Error() string { return "no " + m.kind + " in the log:\n" + m.text }

// checkReleased checks that stopped nodes have removed their addresses and routes.
func (b *testCluster) checkReleased() {
	b.t.Helper()
	for _, n := range b.Nodes {
		text, err := lab.Run(b.ctx, "ip", "-n", n.Host.Namespace, "-6", "route", "show")
		labtest.Check(b.t, err)
		if strings.Contains(text, "fd") && strings.Contains(text, "lunar0") {
			b.t.Errorf("node %s keeps routes:\n%s", n.Name, text)
		}
		if text, err := lab.Run(b.ctx, "ip", "-n", n.Host.Namespace, "link", "show", "lunar0"); err == nil {
			b.t.Errorf("node %s keeps its cluster address:\n%s", n.Name, text)
		}
	}
}

// TestColdStart stops all daemons and starts them again. They must find each other.
func TestColdStart(t *testing.T) {
	b := newTestCluster(t, "")
	b.awaitNetwork(b.Network, api.NetworkUp, b.Nodes...)
	v := b.validation(b.Nodes[1])
	for name, want := range map[string]api.Outcome{
		"nodes": api.Pass, "versions": api.Pass, "clocks": api.Pass, "networks:single-point-of-failure": api.Pass,
		"networks:mtu": api.Pass, "networks:duplicate-addresses": api.Pass, "networks:ipv6": api.Pass, "networks:dedicated": api.Pass,
		"disk-paths": api.Pass, "reservations": api.Pass,
	} {
		if got, texts := worstOutcome(&v, name); got != want {
			t.Errorf("check %s: %s, want %s: %q", name, got, want, texts)
		}
	}
	labtest.Check(t, b.Nodes[2].Host.Cut(b.ctx, b.Second))
	labtest.Check(t, lab.Poll(settleLimit, func() error {
		v = b.validation(b.Nodes[1])
		if got, texts := worstOutcome(&v, "networks:single-point-of-failure"); got != api.Warning {
			return &missingEventError{"warning", strings.Join(texts, "\n")}
		}
		return nil
	}))
	labtest.Check(t, b.Nodes[2].Host.Restore(b.ctx, b.Second))

	labtest.Check(t, b.Stop())
	b.startAll()
	labtest.Check(t, lab.Poll(settleLimit, func() error {
		st, err := b.Nodes[2].API.Cluster(b.ctx)
		if err == nil && st.Living < len(b.Nodes) {
			err = &missingEventError{"voter", st.Reason}
		}
		return err
	}))
	labtest.Check(t, b.Stop())
	b.checkReleased()
}

// TestNodeLost cuts all links of a node. The others must detect its silence, with and without BPF.
func TestNodeLost(t *testing.T) {
	b := newTestCluster(t, "\n[network]\nprofile = \"fast\"\nbpf = \"off\"\n")
	for _, segment := range []*lab.Network{b.Network, b.Second} {
		b.awaitNetwork(segment, api.NetworkUp, b.Nodes...)
	}
	text, err := b.Nodes[0].Ctl(b.ctx, "network", "list")
	labtest.Check(t, err)
	if !strings.Contains(text, "stamped by their sockets, not by the kernel: ") {
		t.Errorf("network list does not tell of the fallback:\n%s", text)
	}
	lost := b.Nodes[2]
	began := time.Now()
	labtest.Check(t, lost.Host.Cut(b.ctx, b.Network))
	labtest.Check(t, lost.Host.Cut(b.ctx, b.Second))
	labtest.Check(t, lab.Poll(settleLimit, func() error {
		n, err := b.Nodes[1].API.Node(b.ctx, lost.Name)
		if err == nil && n.Present {
			err = &missingEventError{"eviction", string(n.State)}
		}
		return err
	}))
	t.Logf("node %s is out %v after its cables", lost.Name, time.Since(began).Round(time.Millisecond))
	b.awaitEvent(lost.Name, "network.node-lost")
	for _, segment := range []*lab.Network{b.Network, b.Second} {
		labtest.Check(t, lost.Host.Restore(b.ctx, segment))
	}
	b.awaitNetwork(b.Network, api.NetworkUp, b.Nodes...)
	labtest.Check(t, lab.Poll(settleLimit, func() error {
		n, err := b.Nodes[1].API.Node(b.ctx, lost.Name)
		if err == nil && !n.Present {
			err = &missingEventError{"return", string(n.State)}
		}
		return err
	}))
	labtest.Check(t, b.Stop())
}

// TestNoBTF hides the kernel's type information from one node. It must fall back to socket
// timestamps and report that, while the others keep using BPF.
func TestNoBTF(t *testing.T) {
	onlyLong(t)
	b := newTestClusterOf(t, lab.ClusterConfig{Nodes: 3, Second: true, Extra: fastProfile, Hidden: []string{"/sys/kernel/btf"}})
	for _, segment := range []*lab.Network{b.Network, b.Second} {
		b.awaitNetwork(segment, api.NetworkUp, b.Nodes...)
	}
	bare := b.Nodes[2]
	for _, n := range b.Nodes {
		text, err := n.Ctl(b.ctx, "network", "list")
		labtest.Check(t, err)
		const reported = "CONFIG_DEBUG_INFO_BTF"
		fallback := slices.IndexFunc(strings.Split(text, "\n"), func(l string) bool { return strings.Contains(l, reported) })
		if (fallback >= 0) != (n == bare) {
			t.Errorf("node %s tells:\n%s", n.Name, text)
		}
		if n == bare && !strings.Contains(n.Log(), "heartbeats are stamped by socket") {
			t.Error("the log does not tell of the fallback")
		}
		if n == bare && fallback >= 0 {
			t.Log(strings.Split(text, "\n")[fallback])
		}
	}
	labtest.Check(t, bare.Host.Cut(b.ctx, b.Second))
	b.awaitRoutes(b.networkName(b.Network), b.Nodes...)
	labtest.Check(t, bare.Host.Restore(b.ctx, b.Second))
	b.awaitNetwork(b.Second, api.NetworkUp, b.Nodes...)
	for _, n := range b.Nodes {
		for _, line := range suspicions(n, 0) {
			if strings.Contains(line, "node lost") || strings.Contains(line, "daemon stalled") {
				t.Errorf("node %s says %s", n.Name, line)
			}
		}
	}
	labtest.Check(t, b.Stop())
}

// networkName returns the cluster's name for a segment.
func (b *testCluster) networkName(segment *lab.Network) string {
	b.t.Helper()
	w, err := b.network(b.Nodes[0], segment)
	labtest.Check(b.t, err)
	return w.Name
}
