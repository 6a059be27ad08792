package san

import (
	"fmt"
	"os"
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/machine/agent"
)

// TestNVMeConnection connects a node to two ports of the kernel's NVMe target, through the machine agent.
func TestNVMeConnection(t *testing.T) {
	s := newSite(t)
	s.sh("modprobe nvme_core multipath=Y && modprobe nvmet_tcp && rm -f /etc/nvme/hostnqn /etc/nvme/hostid")
	const name = "nqn.2026-01.test.lunar:connection"
	subsystem := s.mkdir(nvmetRoot + "/subsystems/" + name)
	namespace := s.mkdir(subsystem + "/namespaces/1")
	s.writeAttribute(namespace+"/device_path", s.sh("losetup --find --show "+s.newFile()))
	s.writeAttribute(namespace+"/enable", "1")
	request := api.ConnectSAN{Protocol: api.SANNVMeTCP}
	for range 2 {
		id, ip := nextID(), s.network.Address(254).String()
		port, service := s.mkdir(fmt.Sprint(nvmetRoot, "/ports/", id)), fmt.Sprint(nvmeService+id)
		for attribute, value := range map[string]string{
			"trtype": "tcp", "adrfam": "ipv4", "traddr": ip, "trsvcid": service,
		} {
			s.writeAttribute(port+"/addr_"+attribute, value)
		}
		s.must(os.Symlink(subsystem, port+"/subsystems/"+name))
		request.Portals = append(request.Portals, ip+":"+service)
	}

	t.Setenv(agent.SocketVariable, s.lab.Path("agent.sock"))
	for _, command := range []string{"agent", "san"} {
		_, err := s.lab.Start(s.lab.Bin+"/lunarctl", "system", command)
		s.must(err)
	}
	n := s.start("/dev/nvme*n*")
	var state api.SAN
	awaitPaths := func(want int) {
		t.Helper()
		s.await(fmt.Sprint(want, " paths"), func() (err error) {
			state, err = n.api.SAN(s.ctx, n.name)
			state.Paths = slices.DeleteFunc(state.Paths, func(p api.SANPath) bool {
				return p.Connection != "flash" || p.State != api.SANConnected
			})
			if err == nil && (state.HostNQN == "" || len(state.Paths) != want) {
				err = fmt.Errorf("%+v", state)
			}
			return err
		})
	}
	awaitPaths(0)
	_, err := n.api.ConnectSAN(s.ctx, n.name, "flash", false, request)
	apitest.WantRefusal(t, err, api.Failed, "does not admit the initiator "+state.HostNQN)
	s.must(os.Symlink(s.mkdir(nvmetRoot+"/hosts/"+state.HostNQN), subsystem+"/allowed_hosts/"+state.HostNQN))
	_, err = n.api.ConnectSAN(s.ctx, n.name, "flash", false, request)
	s.must(err)
	awaitPaths(2)
	s.sh("nvme disconnect --nqn " + name) // as after a long outage
	awaitPaths(2)
	_, err = n.api.RescanSAN(s.ctx, n.name, false)
	s.must(err)
	t.Logf("%+v", state)

	disk, err := os.Open(state.Paths[0].Multipath)
	s.must(err)
	apitest.WantRefusal(t, n.api.DisconnectSAN(s.ctx, n.name, "flash", false), api.Busy, "has open")
	s.must(disk.Close())
	s.must(n.api.DisconnectSAN(s.ctx, n.name, "flash", false))
	s.sh("! grep -sx " + name + " /sys/class/nvme/*/subsysnqn")

	// Other tests load the driver without native multipath.
	s.sh("cd " + nvmetRoot + " && rm ports/*/subsystems/* subsystems/*/allowed_hosts/* && " +
		"rmdir ports/* hosts/* subsystems/*/namespaces/* subsystems/*")
	s.unloadNVMe()
}
