package san

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/datapath/device"
)

// awaitPaths waits until the node counts those paths to volume "one", and has a problem of that kind or none.
func (s *sanSite) awaitPaths(asked, n *node, want api.DiskPaths, kind string) {
	s.t.Helper()
	s.await(fmt.Sprintf("%s shows %s paths of %s (%s)", asked.name, want, n.name, kind), func() error {
		v, err := asked.api.Volume(s.ctx, "one")
		if !slices.ContainsFunc(v.Nodes, func(row api.VolumeNode) bool { return row.Node == n.name && row.Paths == want }) {
			return fmt.Errorf("%+v, %w", v.Nodes, err)
		}
		status, err := asked.api.Status(s.ctx)
		var found api.Problem
		for _, p := range status.Problems {
			if p.Key == "node/"+n.name+"/san-paths" {
				found = p
			}
		}
		if err != nil || found.Kind != kind || kind != "" && !strings.Contains(found.Text, "one ("+want.String()) {
			return fmt.Errorf("%+v, %w", status.Problems, err)
		}
		return nil
	})
}

// wantPathChecks compares the validation's checks of paths that do not pass.
func (s *sanSite) wantPathChecks(n *node, want ...string) {
	s.t.Helper()
	v, err := n.api.ValidateCluster(s.ctx)
	s.must(err)
	var got []string
	for _, c := range v.Checks {
		if c.Outcome != api.Pass && (c.Name == "disk-paths" || c.Name == "multipath") {
			got = append(got, c.Name)
		}
	}
	if !slices.Equal(got, want) {
		s.t.Errorf("want findings of %v: %+v", want, v.Checks)
	}
}

// TestCountMapPaths takes a path from a node's map in each way that the kernel and multipathd have.
func TestCountMapPaths(t *testing.T) {
	s := newSite(t)
	lun := s.newLUN(nextID())
	a, b := s.newPath(lun), s.newPath(lun)
	m := s.newMultipath("0", a, b)
	n := s.start("/dev/dm-*")
	s.serve("one", m.dev, "xfs")
	whole, half := api.DiskPaths{Working: 2, Total: 2}, api.DiskPaths{Working: 1, Total: 2}
	s.awaitPaths(n, n, whole, "")
	s.wantPathChecks(n)

	s.sh("dmsetup message " + m.name + " 0 fail_path " + b.dev)
	s.awaitPaths(n, n, half, "san-paths")
	s.wantPathChecks(n, "disk-paths", "multipath")
	s.sh("dmsetup message " + m.name + " 0 reinstate_path " + b.dev)
	s.awaitPaths(n, n, whole, "")

	b.delete()
	s.awaitPaths(n, n, half, "san-paths")
	m.reload(a)
	if got := device.CountPaths(m.dev); got != (device.PathCount{Working: 1, Total: 1, Multipath: true}) {
		t.Errorf("the kernel has %+v", got)
	}
	s.must(n.Stop())
	s.must(n.Start(s.ctx))
	s.awaitPaths(n, n, half, "san-paths")
	s.must(n.api.ForgetSANPaths(s.ctx, n.name))
	s.awaitPaths(n, n, api.DiskPaths{Working: 1, Total: 1}, "")
	s.wantPathChecks(n)
	s.must(n.Stop())
}

// A map without paths gets back a path that works, but not a path that leads to another LUN.
func TestReinstatePaths(t *testing.T) {
	s := newSite(t)
	lun := s.newLUN(nextID())
	a, b := s.newPath(lun), s.newPath(lun)
	m := s.newMultipath("1 queue_if_no_path", a, b)
	for _, p := range m.paths {
		s.sh("dmsetup message " + m.name + " 0 fail_path " + p.dev)
	}
	b.setState("offline")
	s.must(errors.Join(os.Remove(a.link), os.Symlink(string(s.newLUN(nextID())), a.link)))
	reinstated := make(chan string, 16)
	check := func() { device.ReinstatePaths(s.ctx, m.dev, func(name string) { reinstated <- name }) }
	for range 6 { // three checks of a
		check()
		time.Sleep(500 * time.Millisecond)
	}
	if len(reinstated) > 0 {
		t.Fatal("reinstated:", <-reinstated)
	}

	b.setState("running")
	check()
	s.sh("dd status=none iflag=direct count=1 bs=4096 of=/dev/null if=" + m.dev)
	if name := <-reinstated; "/dev/"+name != b.dev || device.CountPaths(m.dev).Working != 1 {
		t.Errorf("reinstated: %s; the map has %+v", name, device.CountPaths(m.dev))
	}
}

// TestCountNVMePaths needs native multipath, which the other tests turn off when they load the driver. So its file
// comes first, and it unloads the driver again.
func TestCountNVMePaths(t *testing.T) {
	s := newSite(t)
	s.sh("modprobe nvme_core multipath=Y && modprobe -a nvmet_tcp nvme_tcp")
	const name = "nqn.2026-01.test.lunar:paths"
	subsystem := s.mkdir(nvmetRoot + "/subsystems/" + name)
	s.writeAttribute(subsystem+"/attr_allow_any_host", "1")
	namespace := s.mkdir(subsystem + "/namespaces/1")
	s.writeAttribute(namespace+"/device_path", s.sh("losetup --find --show "+s.newFile()))
	s.writeAttribute(namespace+"/enable", "1")
	var ports []string
	for range 2 {
		id := nextID()
		port := s.newNVMePort(id, subsystem)
		s.sh(fmt.Sprintf("printf transport=tcp,traddr=127.0.0.1,trsvcid=%d,nqn=%s,keep_alive_tmo=120,reconnect_delay=1 "+
			">/dev/nvme-fabrics", nvmeService+id, name))
		ports = append(ports, port)
	}
	dev := s.awaitDevice("/sys/class/nvme-subsystem/*/nvme*n1")
	await := func(want device.PathCount) {
		t.Helper()
		s.await(fmt.Sprintf("%s has the paths %+v", dev, want), func() error {
			if got := device.CountPaths(dev); got != want {
				return fmt.Errorf("%+v", got)
			}
			return nil
		})
	}
	await(device.PathCount{Working: 2, Total: 2})
	s.must(os.Remove(ports[1] + "/subsystems/" + name))
	await(device.PathCount{Working: 1, Total: 2})
	s.writeAttribute("/sys/class/nvme/nvme1/delete_controller", "1") // as after ctrl_loss_tmo
	await(device.PathCount{Working: 1, Total: 1})

	s.writeAttribute("/sys/class/nvme/nvme0/delete_controller", "1")
	for _, path := range []string{ports[0] + "/subsystems/" + name, ports[0], ports[1], namespace, subsystem} {
		s.must(os.Remove(path))
	}
	s.unloadNVMe()
}

func (s *sanSite) unloadNVMe() {
	s.await("the driver is unloaded", func() error {
		_, err := lab.Run(s.ctx, "sh", "-c",
			"rmmod nvmet_tcp nvmet nvme_tcp nvme_fabrics nvme_core; [ ! -d /sys/module/nvme_core ]")
		return err
	})
}
