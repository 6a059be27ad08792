package san

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

const (
	lioRoot   = "/sys/kernel/config/target"
	nvmetRoot = "/sys/kernel/config/nvmet"
	lunBytes  = 400 << 20
)

// lastID numbers the kernel objects that the tests create. They last until the guest ends.
var lastID int

func nextID() int { lastID++; return lastID }

func (s *sanSite) writeAttribute(file, value string) {
	s.t.Helper()
	s.must(os.WriteFile(file, []byte(value), 0o600))
}

func (s *sanSite) mkdir(dir string) string {
	s.t.Helper()
	s.must(os.MkdirAll(dir, 0o755))
	return dir
}

// awaitDevice waits for the block device that matches a sysfs pattern.
func (s *sanSite) awaitDevice(pattern string) (name string) {
	s.t.Helper()
	s.await("a device at "+pattern, func() error {
		found, _ := filepath.Glob(pattern)
		if len(found) != 1 {
			return fmt.Errorf("found %v", found)
		}
		name = "/dev/" + filepath.Base(found[0])
		f, err := os.Open(name)
		if err != nil {
			return err
		}
		return f.Close()
	})
	return name
}

// lioLUN is the configfs folder of an LIO logical unit.
type lioLUN string

func (s *sanSite) newFile() string {
	file := s.lab.Path(fmt.Sprint("lun", nextID()))
	s.writeAttribute(file, "")
	s.must(os.Truncate(file, lunBytes))
	return file
}

// newLUN serves a file. Its identity follows from the serial number.
func (s *sanSite) newLUN(serial int) lioLUN {
	store := s.mkdir(fmt.Sprintf("%s/core/fileio_0/lun%d", lioRoot, nextID()))
	s.writeAttribute(store+"/control", fmt.Sprintf("fd_dev_name=%s,fd_dev_size=%d,fd_buffered_io=1", s.newFile(), lunBytes))
	s.writeAttribute(store+"/enable", "1")
	s.writeAttribute(store+"/attrib/max_write_same_len", "65535") // else mkfs sends all its zeroes
	s.writeAttribute(store+"/wwn/vpd_unit_serial", fmt.Sprintf("%08d", serial))
	return lioLUN(store)
}

// scsiPath is a separate iSCSI session to a LUN. LIO's loopback fabric would be simpler, but it
// deadlocks on PREEMPT AND ABORT.
type scsiPath struct {
	s         *sanSite
	link      string // in configfs, from the target's LUN 0 to the unit
	host      string // number of the SCSI host
	dev, wwid string
}

func (s *sanSite) newPath(l lioLUN) *scsiPath {
	name := fmt.Sprint("iqn.2026-01.test.san:", nextID())
	group := s.mkdir(lioRoot + "/iscsi/" + name + "/tpgt_1")
	p := &scsiPath{s: s, link: s.mkdir(group+"/lun/lun_0") + "/store"}
	s.must(os.Symlink(string(l), p.link))
	s.mkdir(group + "/np/127.0.0.1:3260")
	s.writeAttribute(group+"/attrib/authentication", "0")
	s.writeAttribute(group+"/attrib/demo_mode_write_protect", "0")
	s.writeAttribute(group+"/attrib/generate_node_acls", "1")
	s.writeAttribute(group+"/enable", "1")
	s.sh(fmt.Sprintf("iscsistart -i %[1]s-node -t %[1]s -g 1 -a 127.0.0.1 -P 'node.conn[0].timeo.noop_out_interval=0'", name))
	session := s.sh("grep -lx " + name + " /sys/class/iscsi_host/*/device/session*/iscsi_session/*/targetname")
	p.host, _, _ = strings.Cut(strings.TrimPrefix(session, "/sys/class/iscsi_host/host"), "/")
	p.scan()
	p.wwid = s.sh("cat " + p.sys() + "/wwid")
	s.t.Cleanup(func() { _ = os.WriteFile(p.sys()+"/delete", []byte("1"), 0o600) })
	return p
}

func (p *scsiPath) sys() string { return "/sys/bus/scsi/devices/" + p.host + ":0:0:0" }

// setState sets the path "running" or "offline", as the kernel does when error recovery fails.
func (p *scsiPath) setState(state string) { p.s.writeAttribute(p.sys()+"/state", state+"\n") }

func (p *scsiPath) delete() { p.s.writeAttribute(p.sys()+"/delete", "1") }

// scan finds a deleted path again, as a new device.
func (p *scsiPath) scan() {
	p.s.writeAttribute("/sys/class/scsi_host/host"+p.host+"/scan", "0 0 0")
	p.dev = p.s.awaitDevice(p.sys() + "/block/*")
}

// multipathMap is a device-mapper map. The tests manage it themselves, because multipathd would
// combine the paths of all nodes in this one machine.
type multipathMap struct {
	s                   *sanSite
	name, features, dev string
	paths               []*scsiPath
}

func (s *sanSite) newMultipath(features string, paths ...*scsiPath) *multipathMap {
	m := &multipathMap{s: s, name: fmt.Sprint("map", nextID()), features: features, paths: paths}
	s.sh(fmt.Sprintf("dmsetup --noudevsync create %s --uuid mpath-3%s --table '%s'", m.name,
		strings.TrimPrefix(paths[0].wwid, "naa."), m.table()))
	m.dev = "/dev/" + s.sh("dmsetup info -c --noheadings -o blkdevname "+m.name)
	s.t.Cleanup(func() { _ = exec.Command("dmsetup", "message", m.name, "0", "fail_if_no_path").Run() })
	return m
}

func (m *multipathMap) table() string {
	words := []string{fmt.Sprintf("0 %d multipath %s 0 1 1 round-robin 0 %d 1", lunBytes/512, m.features, len(m.paths))}
	for _, p := range m.paths {
		words = append(words, p.dev, "1")
	}
	return strings.Join(words, " ")
}

func (m *multipathMap) reload(paths ...*scsiPath) {
	m.paths = paths
	m.s.sh(fmt.Sprintf("dmsetup reload %[1]s --table '%[2]s' && dmsetup --noudevsync resume --noflush --nolockfs %[1]s", m.name, m.table()))
}

// newNamespace makes an NVMe namespace with reservations, and returns the devices of two hosts.
func (s *sanSite) newNamespace() (devices [2]string) {
	// Native multipath would combine the two hosts.
	s.sh("modprobe nvme_core multipath=N && modprobe -a nvmet_tcp nvme_tcp")
	id := nextID()
	name, service := fmt.Sprint("nqn.2026-01.test.lunar:", id), fmt.Sprint(nvmeService+id)
	subsystem := s.mkdir(nvmetRoot + "/subsystems/" + name)
	s.writeAttribute(subsystem+"/attr_allow_any_host", "1")
	namespace := s.mkdir(subsystem + "/namespaces/1")
	s.writeAttribute(namespace+"/device_path", s.sh("losetup --find --show "+s.newFile()))
	s.writeAttribute(namespace+"/resv_enable", "1") // since Linux 6.13
	s.writeAttribute(namespace+"/enable", "1")
	s.newNVMePort(id, subsystem)
	for i := range devices {
		answer := s.sh(fmt.Sprintf("exec 3<>/dev/nvme-fabrics; printf transport=tcp,traddr=127.0.0.1,trsvcid=%s,nqn=%s,keep_alive_tmo=120,"+
			"hostnqn=%[2]s:%[3]d,hostid=00000000-0000-4000-8000-%012[3]d >&3 && cat <&3", service, name, nextID()))
		var instance int
		_, err := fmt.Sscanf(answer, "instance=%d", &instance)
		s.must(err)
		devices[i] = s.awaitDevice(fmt.Sprintf("/sys/class/nvme/nvme%d/nvme*n*", instance))
	}
	return devices
}

// nvmeService plus its ID is the TCP port of an NVMe port.
const nvmeService = 4420

// newNVMePort offers a subsystem on a new port, and returns the port's folder.
func (s *sanSite) newNVMePort(id int, subsystem string) string {
	port := s.mkdir(fmt.Sprint(nvmetRoot, "/ports/", id))
	service := fmt.Sprint(nvmeService + id)
	for attribute, value := range map[string]string{"trtype": "tcp", "adrfam": "ipv4", "traddr": "127.0.0.1", "trsvcid": service} {
		s.writeAttribute(port+"/addr_"+attribute, value)
	}
	s.must(os.Symlink(subsystem, port+"/subsystems/"+filepath.Base(subsystem)))
	return port
}
