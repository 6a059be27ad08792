package image

import (
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// multipathConfig prefers the nodes that serve an image directly and falls back to the others.
const multipathConfig = `defaults {
	find_multipaths no
	user_friendly_names no
}
devices {
	device {
		vendor "LUNAR"
		product ".*"
		detect_prio no
		prio alua
		prio_args exclusive_pref_bit
		path_grouping_policy group_by_prio
		failback immediate
		no_path_retry queue
	}
}
`

// hypervisorSetup starts the hypervisor's daemons.
const hypervisorSetup = `echo InitiatorName=iqn.2026-01.test:hypervisor >/etc/iscsi/initiatorname.iscsi
modprobe -a iscsi_tcp dm_multipath
/lib/systemd/systemd-udevd --daemon
udevadm trigger --action=add --subsystem-match=block
iscsid
multipathd`

// startHypervisor powers the hypervisor on, with the records program on a disk.
func (s *sanSite) startHypervisor() {
	s.t.Helper()
	program := s.t.TempDir() + "/records"
	_, err := lab.Run(s.t.Context(), "env", "CGO_ENABLED=0", "go", "build", "-trimpath", "-o", program, "./records")
	labtest.Check(s.t, err)
	size, err := os.Stat(program)
	labtest.Check(s.t, err)
	s.records = size.Size()
	labtest.Check(s.t, os.Truncate(program, (size.Size()+511)&^511))
	s.hypervisor = s.nonNodeMachine("hypervisor", hypervisorHost, program)
	s.hypervisor.powerOn()
}

// announcePortals limits discovery to the initiators' networks, leaving out the update network.
func (s *sanSite) announcePortals(n *virtualMachine) {
	s.t.Helper()
	var all api.Networks
	labtest.Check(s.t, json.Unmarshal([]byte(n.retry("lunarctl --json network list")), &all))
	for _, network := range all.Networks {
		role := "cluster-and-client"
		if strings.HasPrefix(network.Subnets[0], "10.0.2.") {
			role = "none"
		}
		n.retry(fmt.Sprintf("lunarctl network set '%s' --role %s", network.Name, role))
	}
	s.t.Log(n.retry("lunarctl network list"))
}

// logIn makes the hypervisor discover the target through one node and log in to every address of
// every node.
func (s *sanSite) logIn() {
	s.t.Helper()
	h := s.hypervisor
	h.connect(hypervisorHost)
	h.sh("cat >/etc/multipath.conf <<'E'\n" + multipathConfig + "E\n" + hypervisorSetup)
	paths := 2 * len(s.nodes)
	h.wait("what a node tells of itself and the others", func() bool {
		out, _ := h.try(fmt.Sprintf("iscsiadm -m discovery -t sendtargets -o nonpersistent -p 10.1.0.%d | grep -c '^10[.][12][.]'",
			firstNode))
		return out == strconv.Itoa(paths)
	})
	h.wait(fmt.Sprintf("%d paths to the image", paths), func() bool {
		_, _ = h.try("for net in 1 2; do iscsiadm -m discovery -t sendtargets -p 10.$net.0." + strconv.Itoa(firstNode) + " --login; done")
		out, _ := h.try("multipath -ll | grep -c 'active ready running'")
		return out == strconv.Itoa(paths)
	})
	h.show("iscsiadm -m session; multipath -ll; grep . /sys/class/iscsi_session/*/recovery_tmo")
	s.checkLUNNames()
}

// checkLUNNames checks that the kernel, udev and multipath name the LUN by the same designator.
func (s *sanSite) checkLUNNames() {
	s.t.Helper()
	names := strings.Fields(s.hypervisor.show(`sort -u /sys/block/sd*/device/wwid
		udevadm info --query=property --property=ID_SERIAL --value /dev/sda; multipath -l -v1`))
	if len(names) != 3 || names[1] != strings.Replace(names[0], "naa.", "3", 1) || names[2] != names[1] {
		s.t.Errorf("the kernel, udev and multipath call the LUN %q", names)
	}
}

// startRecords starts the records program, which runs until verifyRecords.
func (s *sanSite) startRecords() {
	s.t.Helper()
	h := s.hypervisor
	h.sh(fmt.Sprintf("head -c %d /dev/$(grep -lx hypervisor /sys/block/vd*/serial | cut -d/ -f4) >/run/records && chmod +x /run/records",
		s.records))
	h.sh("(/run/records $(ls /dev/mapper/[0-9]*) /run/account; echo $? >/run/status) </dev/null >/run/said 2>&1 &")
	s.awaitProgress()
}

// recordProgress is the output of the records program so far, one entry per second.
type recordProgress []struct {
	Written int64
	Slowest time.Duration
	Errors  []string
}

func (s *sanSite) progress() (a recordProgress) {
	s.t.Helper()
	for line := range strings.Lines(s.hypervisor.retry("cat /run/account")) {
		a = append(a, struct {
			Written int64
			Slowest time.Duration
			Errors  []string
		}{})
		labtest.Check(s.t, json.Unmarshal([]byte(line), &a[len(a)-1]))
	}
	return a
}

// awaitProgress waits until records that start after the call have been written.
func (s *sanSite) awaitProgress() {
	s.t.Helper()
	const enough = 50
	from := int64(-1)
	s.hypervisor.wait("records are written", func() bool {
		a := s.progress()
		if len(a) == 0 {
			return false
		}
		last := a[len(a)-1]
		if len(last.Errors) > 0 {
			s.t.Fatalf("the hypervisor's I/O failed: %s", strings.Join(last.Errors, "; "))
		}
		if from < 0 {
			from = last.Written
		}
		return last.Written >= from+enough
	})
}

// measureStall runs do while records are written, and logs how long they stalled.
func (s *sanSite) measureStall(what string, do func()) {
	s.t.Helper()
	before, began := s.progress(), time.Now()
	do()
	s.awaitProgress()
	all := s.progress()
	var slowest time.Duration
	for _, line := range all[len(before):] {
		slowest = max(slowest, line.Slowest)
	}
	s.t.Logf("%s: %v; %d records meanwhile, the slowest took %v", what, time.Since(began).Round(time.Second),
		all[len(all)-1].Written-before[len(before)-1].Written, slowest.Round(time.Millisecond))
	if slowest > stallLimit {
		s.logJournals()
	}
}

// stallLimit is the longest that a step should delay a record, given leases of a minute.
const stallLimit = 75 * time.Second

// logJournals copies the machines' recent messages into the test's log.
func (s *sanSite) logJournals() {
	s.t.Helper()
	s.hypervisor.show("cat /proc/uptime; dmesg | tail -n 60")
	for _, n := range s.nodes {
		if n.conn != nil {
			n.show("journalctl -b --no-pager -o short-precise --since -5min -u lunard | tail -n 80")
		}
	}
}

// checkPathPriorities checks that multipath ranks a redirected node below the direct ones.
func (s *sanSite) checkPathPriorities(m *virtualMachine) {
	s.t.Helper()
	groups := func(n int) {
		s.hypervisor.wait(fmt.Sprint(n, " groups of paths"), func() bool {
			out, _ := s.hypervisor.try("multipath -ll | grep -c policy=")
			return out == strconv.Itoa(n)
		})
	}
	groups(1)
	m.retry("lunarctl volume redirect Volume1 on")
	s.measureStall(m.name+" redirects its I/O", func() { groups(2) })
	s.hypervisor.show("multipath -ll; sg_rtpg --decode $(ls /dev/mapper/[0-9]*)")
	m.retry("lunarctl volume redirect Volume1 off")
	groups(1)
}

// verifyRecords stops the records program, which then reads every record once more.
func (s *sanSite) verifyRecords() {
	s.t.Helper()
	h := s.hypervisor
	h.sh("pkill -TERM -x records")
	h.wait("all records are read", func() bool { _, err := h.try("test -s /run/status"); return err == nil })
	if out := h.show("tail -n 1 /run/account; cat /run/said /run/status"); !strings.HasSuffix(out, "\n0") {
		s.t.Errorf("records are lost: %s", out)
	}
}
