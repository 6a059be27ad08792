package fence

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"lunar/appliance/node/fence/bmc"
	"lunar/internal/seeds"
)

// simHardware is the machine that holds a node's system disk, and the node's fence device.
type simHardware struct {
	machine int // from 1; every third machine has no UUID
	boots   int
	device  simDevice
	tested  *simDevice // an administrator is setting this device, which is not stored yet
}

type simDevice struct {
	machine int // that the BMC controls
	binding bmc.Binding
}

func (h *simHardware) uuid() bmc.UUID {
	if h.machine%3 == 0 {
		return ""
	}
	return bmc.UUID(fmt.Sprintf("00112233445566778899aabb%08x", h.machine))
}

func (h *simHardware) newDevice(incarnation uint32) *simDevice {
	return &simDevice{h.machine, bmc.Binding{UUID: h.uuid(), Incarnation: incarnation}}
}

// changeHardware makes a new incarnation a restart of the daemon, a reboot, or a boot on another machine.
func (w *simCluster) changeHardware(n *simNode) {
	if w.chance(30) {
		return
	}
	h := w.hardware[n]
	h.boots++
	if w.chance(40) {
		h.machine++
	}
	w.logf("%s starts a kernel on machine %d", n.name, h.machine)
}

// runWithDevice executes one step of a daemon. Its I/O does not wait for the confirmation of the machine.
func (w *simCluster) runWithDevice(n *simNode) error {
	switch h := w.hardware[n]; {
	case n.member.next() != stepAdmitted:
		n.member.end(stepAdmitted)
	case w.chance(10):
		w.confirmMachine(n, h)
	case w.chance(3):
		h.tested = h.newDevice(n.inc)
	case h.tested != nil && w.chance(10):
		h.device = *h.tested
		h.tested = nil
		w.logf("%s gets the device %+v", n.name, h.device)
	case w.nodes[w.leader] == n && n.mounted == 0:
		return w.lead(n)
	}
	return nil
}

func (w *simCluster) confirmMachine(n *simNode, h *simHardware) {
	self := bmc.NodeIdentity{UUID: h.uuid(), Incarnation: n.inc, BootID: strconv.Itoa(h.boots)}
	if w.chance(20) { // the machine agent does not answer
		self.UUID = ""
	}
	switch {
	case w.broken == "unknown UUID" && self.UUID == "":
		self.UUID = h.device.binding.UUID
	case w.broken == "boot ID":
		self.BootID = "constant"
	}
	h.device.binding = h.device.binding.Observe(self)
	w.logf("%s reports %+v", n.name, self)
}

// proveByDevice reads the victim's device in one step, and uses it in the next. Every BMC then reports "off".
func (w *simCluster) proveByDevice(n *simNode) {
	v := w.nodes[n.victim]
	h := w.hardware[v]
	if n.target == 0 {
		binding := h.device.binding
		if w.broken == "confirmation" {
			binding.Incarnation = n.upTo
		}
		if binding.Check(v.name, n.upTo) == nil {
			n.target = h.device.machine
		}
		return
	}
	if n.target == h.machine {
		v.up = false
		v.mounted = 0
		h.boots++
		w.abort(v.name)
	}
	n.target = 0
	w.proven(n)
}

func simulateDevices(seed uint64, broken string) (*simCluster, error) {
	w := newSimCluster(seed, broken)
	w.hardware = map[*simNode]*simHardware{}
	for i, n := range w.nodes {
		h := &simHardware{machine: i + 1}
		h.device = *h.newDevice(n.inc)
		w.hardware[n] = h
	}
	for range simSteps {
		if err := w.step(); err != nil {
			return w, fmt.Errorf("seed %d: %w", seed, err)
		}
	}
	return w, nil
}

func TestDeviceSimulation(t *testing.T) {
	list := seeds.List(t, 500)
	_, replay := seeds.Replay(t)
	fenced := 0
	for _, seed := range list {
		w, err := simulateDevices(seed, "")
		if replay || err != nil {
			t.Log(strings.Join(w.trace, "\n"))
		}
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range w.nodes {
			fenced += len(n.fenced)
		}
	}
	if !replay && fenced < len(list)*3 {
		t.Fatalf("only %d incarnations were fenced", fenced)
	}
}

func TestDeviceSimulationFindsBrokenRules(t *testing.T) {
	for _, broken := range []string{"confirmation", "unknown UUID", "boot ID"} {
		t.Run(broken, func(t *testing.T) {
			for seed := range uint64(5000) {
				if _, err := simulateDevices(seed+1, broken); err != nil {
					t.Log(err)
					return
				}
			}
			t.Error("no seed shows that this rule is needed")
		})
	}
}
