package connect

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/sanlab"
)

func setDevice(node string, b *sanlab.BMC) string {
	return "node fence-device set " + node + " --cipher 3 --user admin --address " + b.Address
}

func (s site) awaitMethod(method string) {
	s.T.Helper()
	s.await("all nodes fence by "+method, func() error {
		v, err := s.Nodes[0].API.Volume(s.Ctx, lab.ClusterVolume)
		for _, n := range v.Nodes {
			if n.FencingMethod != method {
				return fmt.Errorf("%+v", n)
			}
		}
		return err
	})
}

func (s site) awaitLog(text string) {
	s.T.Helper()
	s.await(text, func() error {
		if !strings.Contains(s.Nodes[0].Log()+s.Nodes[2].Log(), text) {
			return os.ErrNotExist
		}
		return nil
	})
}

// TestFenceDevices sets up Debian's fence_ipmilan without a restart, and has it power a coordinator off.
func TestFenceDevices(t *testing.T) {
	s := newSite(t, lab.ClusterConfig{Nodes: 3}, "ipmi_sim", "ipmitool", "fence_ipmilan")
	s.StartAgentsWithUUIDs()
	s.must(s.Serve(s.Ctx, 16<<20))
	var bmcs []*sanlab.BMC
	for i := range 4 {
		bmcs = append(bmcs, s.StartBMC(6230+i, sanlab.UUID(i)))
	}
	const password, lease = sanlab.BMCPassword, "volume set Volume1 --allow-unfenced "
	stranger := bmcs[3]
	s.ctl(false, "wrong", setDevice("n2", bmcs[1]), "rejected the user or password")
	s.ctl(false, password, setDevice("n2", bmcs[2])+" --force", "belongs to node n3")
	s.ctl(false, password, setDevice("n2", stranger), "probably belongs to another machine")
	s.ctl(true, password, setDevice("n2", stranger)+" --force", "could not be matched")
	s.ctl(false, password, setDevice("n3", stranger)+" --force", "already the fence device of node n2")
	s.must(os.WriteFile(stranger.OffFile, nil, 0o600))
	s.ctl(false, "", "node fence-device test n2", "the power is off, but node n2 is running")
	stranger.Kill()
	s.ctl(false, "", "node fence-device test n2", "does not answer")
	s.ctl(false, "", lease+"off", "give each node a fence device")
	s.awaitProblem(true, "node n1 has no fence agent for n3")
	for i, n := range s.Nodes {
		s.ctl(true, password, setDevice(n.Name, bmcs[i]), "matches the node")
	}
	s.awaitMethod("lease")
	s.ctl(true, "", lease+"off")
	s.awaitMethod("agent")
	s.ctl(false, "", "node fence-device remove n2", "volume Volume1 is fenced by")
	s.ctl(true, "", "node fence n2 --test", "powered on")

	// Another machine's BMC has taken the address of the victim's BMC.
	victim := s.Nodes[1]
	s.must(s.Move(s.Ctx, victim))
	s.io(victim, "write -P 7 0 1M")
	bmcs[1].Kill()
	impostor := s.StartBMC(6231, sanlab.UUID(3))
	victim.Suspend()
	s.awaitLog("it controls a different machine")
	for _, b := range append(bmcs, impostor) {
		if _, err := os.Stat(b.RequestFile); err == nil {
			t.Fatalf("the BMC at %s was told to cut the power", b.Address)
		}
	}
	impostor.Kill()
	own := s.StartBMC(6231, sanlab.UUID(1))
	s.await("the request to cut the power", func() error { _, err := os.Stat(own.RequestFile); return err })
	s.must(victim.PowerOff(s.Ctx))
	s.must(os.WriteFile(own.OffFile, nil, 0o600))
	s.awaitLog("fence_ipmilan off n2: exit 0")
	s.io(s.Nodes[0], "read -P 7 0 1M")

	// The node returns and confirms its machine. Only then does the test get as far as asking the BMC.
	s.must(victim.PowerOn(s.Ctx))
	s.await("the confirmation of the machine", func() error {
		_, err := s.Nodes[0].API.TestFenceDevice(s.Ctx, "n2")
		if got := fmt.Sprint(err); !strings.Contains(got, "the power is off, but node n2 is running") {
			return fmt.Errorf("the test returns %s", got)
		}
		return nil
	})

	// The node is on another machine, so its old BMC proves nothing, although that BMC reports "off".
	s.Shell(victim.Host, "echo $1 >"+sanlab.UUIDFile, sanlab.UUID(9))
	s.awaitMethod("agent")
	s.awaitProblem(true, "node n2 has moved to another machine")
	s.must(s.Move(s.Ctx, victim))
	s.must(victim.PowerOff(s.Ctx))
	s.awaitLog("error=\"node n2 has moved")
	s.ctl(true, "", lease+"on")
	s.awaitLog("method=lease")
	s.io(s.Nodes[0], "read -P 7 0 1M")
	s.ctl(true, "", "node fence-device remove n2")
	s.checkHidden(password)
}
