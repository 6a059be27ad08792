// Package sanlab builds nodes with machine agents, an iSCSI array and BMCs. Each node and the array has a kernel of its
// own, so nothing changes the sessions or disks of the machine that runs the test.
package sanlab

import (
	"context"
	"fmt"
	"testing"

	"lunar/appliance/machine/agent"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const agentEnv = agent.SocketVariable + "=/run/lunar-machine.sock"

// Site is a cluster whose nodes expect a machine agent.
type Site struct {
	*lab.Cluster
	T   *testing.T
	Ctx context.Context
	Lab *lab.Lab
}

// NewSite starts the cluster.
func NewSite(ctx context.Context, t *testing.T, l *lab.Lab, config lab.ClusterConfig) *Site {
	l.PinKernels = true
	l.DaemonEnv = append(l.DaemonEnv, agentEnv)
	config.OwnKernels = true
	c, err := l.Cluster(ctx, config)
	labtest.Check(t, err)
	return &Site{c, t, ctx, l}
}

// Shell runs a script on a host, and ends the test if the script fails.
func (s *Site) Shell(h *lab.Host, script string, args ...string) string {
	s.T.Helper()
	out, err := h.Shell(s.Ctx, script, args...)
	labtest.Check(s.T, err)
	return out
}

const awaitAgent = "\nuntil [ -S /run/lunar-machine.sock ]; do ((SECONDS < 90)); sleep 0.2; done"

// StartInitiators runs open-iscsi, multipathd, the agent and the command of lunar-san.service at each boot of each
// node.
func (s *Site) StartInitiators() {
	const script = `mkdir -p /var/lib/lunar-lab/machine
ln -s lunar-lab/machine /var/lib/lunar-machine
setsid -f "$1/lunarctl" system san >>"$2" 2>&1
` + agentEnv + ` setsid -f "$1/lunarctl" system agent >>"$2" 2>&1` + awaitAgent
	config := lab.InitiatorConfig{Multipath: "overrides {\n\tno_path_retry 30\n}"}
	for _, n := range s.Nodes {
		labtest.Check(s.T, n.Host.StartInitiator(s.Ctx, config))
		labtest.Check(s.T, n.Host.AtBoot(s.Ctx, script, s.Lab.Bin, s.Lab.Path(n.Name+"-san.log")))
	}
}

// UUIDFile holds the system UUID that a node's agent reads, after StartAgentsWithUUIDs.
const UUIDFile = "/run/class/dmi/id/product_uuid"

// UUID returns the system UUID of the i-th machine.
func UUID(i int) string { return fmt.Sprintf("4c4c45440001401080200a0b0c0d0e%02x", i) }

// StartAgentsWithUUIDs runs each node's agent with a stand-in for the SMBIOS table, which user-mode Linux lacks.
func (s *Site) StartAgentsWithUUIDs() {
	const script = `mkdir -p /run/class/dmi/id; echo "$2" >` + UUIDFile + "\n" + agentEnv +
		` setsid -f unshare -m sh -c 'mount --bind /run/class /sys/class && exec "$0/lunarctl" system agent' "$1" ` +
		`>/dev/null 2>&1` + awaitAgent
	for i, n := range s.Nodes {
		labtest.Check(s.T, n.Host.AtBoot(s.Ctx, script, s.Lab.Bin, UUID(i)))
	}
}
