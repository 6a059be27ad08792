package outages

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

const arrayTarget = "iqn.2026-01.lunar.test:array"

// iscsiArray is a lunard outside the cluster that serves one LUN with reservations, at two portals.
type iscsiArray struct {
	*lab.Lunard
	portals []string
}

func (s *arraySite) startISCSIArray(network *lab.Network) *iscsiArray {
	host, err := s.lab.Host(s.ctx, "array")
	labtest.Check(s.t, err)
	address, err := host.Join(s.ctx, network, 100)
	labtest.Check(s.t, err)
	disk, err := s.lab.Loop("array-disk", 1<<30)
	labtest.Check(s.t, err)
	a := &iscsiArray{}
	a.Lunard, err = s.lab.Lunard(s.ctx, lab.Config{
		Name: "array", Host: host, Address: address.String(), Portals: 2,
		Extra: fmt.Sprintf("\n[storage]\ndevices = [%q]\n\n[engine]\nrings = 1\nbuffer_pool_mib = 32\n", disk.Path),
	})
	labtest.Check(s.t, err)
	_, err = a.ServeImage(s.ctx, disk.Path, "512M", arrayTarget)
	labtest.Check(s.t, err)
	for _, port := range a.Ports {
		a.portals = append(a.portals, net.JoinHostPort(a.Address, fmt.Sprint(port)))
	}
	s.t.Cleanup(func() { a.Signal(syscall.SIGCONT) })
	return a
}

func (a *iscsiArray) signal(sig syscall.Signal) func() error {
	return func() error { a.Signal(sig); return nil }
}

// onPortals returns a function that cuts or restores portals of the array for some nodes.
func (s *arraySite) onPortals(
	do func(*lab.Host, context.Context, string) error, nodes []*lab.ClusterNode, portals ...string,
) func() error {
	return func() (err error) {
		for _, n := range nodes {
			for _, portal := range portals {
				err = errors.Join(err, do(n.Host, s.ctx, portal))
			}
		}
		return err
	}
}

// TestArrayOnMultipath connects the nodes to an iSCSI array by open-iscsi, and multipathd with the image's settings.
func TestArrayOnMultipath(t *testing.T) {
	s := openArraySite(t)
	s.startCluster(lab.ClusterConfig{Devices: "/dev/dm-*"})
	array := s.startISCSIArray(s.Network)
	for _, n := range s.Nodes {
		s.startInitiator(n.Host, "images/root/etc/multipath.conf")
		s.logIn(n.Host, arrayTarget, array.portals)
	}
	_, err := s.Nodes[0].API.AddVolume(s.ctx, api.AddVolume{Device: "/dev/dm-0", Name: lab.ClusterVolume, Format: "xfs"})
	labtest.Check(t, err)
	labtest.Check(t, s.Export(s.ctx, lab.ClusterImage, lab.ClusterTarget, arrayImageSize))
	t.Log(s.volumeOn(s.Nodes[0]).Fencing)
	s.startQEMUWriters(s.Nodes...)
	awaitAllPaths := func() {
		for _, n := range s.Nodes {
			s.awaitPaths(n.Host, len(array.portals))
		}
	}
	for i, portal := range array.portals { // one of them is in use
		s.survive(arrayFault{
			name: fmt.Sprint("path-", i+1), lasts: 20 * time.Second,
			begin: s.onPortals((*lab.Host).CutPortal, s.Nodes, portal),
			end: func() error {
				s.awaitWrites(2) // on the other path
				return s.onPortals((*lab.Host).RestorePortal, s.Nodes, portal)()
			},
		})
		awaitAllPaths()
	}
	for _, length := range []int{30, 100} {
		name, lasts := faultOfLength("pause", length)
		s.survive(arrayFault{
			name: name, lasts: lasts, reported: true, begin: array.signal(syscall.SIGSTOP), end: array.signal(syscall.SIGCONT),
		})
		awaitAllPaths()
	}
	s.loseAllPathsAlone(array)
	s.finish()
	s.startBeforeTheArray(array)
}

// loseAllPathsAlone cuts both paths of the coordinator, whose map must not go on queueing.
func (s *arraySite) loseAllPathsAlone(array *iscsiArray) {
	const pathTimeout = 15 * time.Second // of open-iscsi's pings and multipathd's fast_io_fail_tmo
	alone := []*lab.ClusterNode{s.coordinator()}
	s.survive(arrayFault{
		name: "alone", remounts: true,
		begin: s.onPortals((*lab.Host).CutPortal, alone, array.portals...),
		end: func() error {
			cut := time.Now()
			s.awaitWrites(2)
			s.t.Logf("alone: all writers continue %v after the cut", time.Since(cut).Round(100*time.Millisecond))
			bars.Promise(s.t, "the takeover", time.Since(cut), pathTimeout+resumeLimit)
			return s.onPortals((*lab.Host).RestorePortal, alone, array.portals...)()
		},
	})
}

// startBeforeTheArray starts the nodes without their disk, which then appears under another name.
func (s *arraySite) startBeforeTheArray(array *iscsiArray) {
	_, err := lab.QemuIO(s.ctx, s.Nodes[0].URL(lab.ClusterTarget), "write -P 1 0 4k")
	labtest.Check(s.t, err)
	labtest.Check(s.t, s.Stop())
	for _, n := range s.Nodes {
		s.awaitShell(n.Host, "multipath -F")
		s.shell(n.Host, "iscsiadm -m node --logout; dmsetup create other --table '0 8 error'; test -b /dev/dm-0")
	}
	s.startAll()
	incarnations := s.incarnations()
	for _, n := range s.Nodes {
		s.shell(n.Host, "iscsiadm -m node --login")
	}
	for _, n := range s.Nodes {
		s.awaitPaths(n.Host, len(array.portals))
	}
	s.expectLUNsSoon("another device name")
	if device := s.volumeOn(s.Nodes[0]).Device; device == "/dev/dm-0" {
		s.t.Errorf("the disk is still %s", device)
	}
	s.expectNobodyFenced(incarnations)
}
