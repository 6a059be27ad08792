package connect

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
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

// TestLeaseNeedsLimitedQueueing gives both nodes a multipath map of the shared disk. Only the map of n2 queues.
func TestLeaseNeedsLimitedQueueing(t *testing.T) {
	s := newSite(t, lab.ClusterConfig{Nodes: 2, Lease: "60s", Devices: "/dev/dm-*"}, "dmsetup")
	const createMap = `modprobe -a dm_multipath dm_round_robin
dmsetup create lun --noudevsync --uuid mpath-36001405a1b2c3d4e5f60718293a4b5c6 \
	--table "0 $(blockdev --getsz "$1") multipath $2 0 1 1 round-robin 0 1 1 $1 1"
dmsetup mknodes`
	for i, features := range []string{"0", "1 queue_if_no_path"} {
		s.Shell(s.Nodes[i].Host, createMap, s.Nodes[i].Path.Path, features)
	}
	const parameter = "/sys/module/dm_multipath/parameters/queue_if_no_path_timeout_secs"
	setLimit := func(seconds string) { s.Shell(s.Nodes[1].Host, "echo "+seconds+" >"+parameter) }
	const add = "volume add /dev/dm-0 --name Volume1 --format xfs --allow-unfenced"
	const refusal, problem = "multipath on n2 queues", "node n2 fences Volume1 by lease"

	s.ctl(false, "", add, refusal, parameter)
	setLimit("150")
	s.ctl(true, "", add)
	s.awaitMethod("lease")
	setLimit("0")
	s.awaitProblem(true, problem)
	setLimit("150")
	s.awaitProblem(false, problem)

	setLimit("0")
	for _, n := range s.Nodes {
		s.must(n.Script(s.Ctx, "volume offline Volume1"))
	}
	s.await("the lease is withdrawn", func() error {
		return s.Nodes[0].Script(s.Ctx, "volume set Volume1 --allow-unfenced off")
	})
	s.ctl(false, "", "volume set Volume1 --allow-unfenced on", refusal)
	_, err := s.Nodes[1].API.SetFencing(s.Ctx, "Volume1", api.SetFencing{AllowUnfenced: true})
	apitest.WantRefusal(t, err, api.Refused, refusal)
}
