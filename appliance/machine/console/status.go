package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/internal/statusline"
	"lunar/appliance/internal/words"
	"lunar/appliance/machine/firstboot"
	"lunar/appliance/machine/san"
	"lunar/appliance/machine/slot"
)

// machineStatus is a snapshot of the machine, as text for display.
type machineStatus struct {
	name      string
	version   string
	clock     string
	links     []string
	addresses []string // without prefix lengths
	lunard    string
	cluster   string
	volumes   []string
	image     string
	ssh       string
	alarms    []string // problems, each with advice
	hints     []string // suggested next steps

	urls        []string // of the web console
	fingerprint string
	password    string
	initiator   string
	wwpns       string
	portals     []string

	trusted      bool // the menu is known to be enabled
	damaged      bool // the state partition is not in use
	locked       bool // the menu is disabled
	otherVersion string
}

func (s *machineStatus) alarm(format string, args ...any) {
	s.alarms = append(s.alarms, fmt.Sprintf(format, args...))
}

// Machine holds the sources of the status, as paths and functions that tests can replace.
type Machine struct {
	Client  *api.Client
	First   *firstboot.Machine
	Slots   *slot.System
	Release string // os-release(5)
	Synced  string // a file that exists once the clock is synchronized
	Var     string // a folder on the state partition

	Show    func(ctx context.Context, unit string) (map[string]string, error) // systemctl show
	Journal func(ctx context.Context, unit string) string                     // last log line
	Links   func() ([]Link, error)
	SAN     func() api.SAN
	Now     func() time.Time
}

// statePartition returns the initrd's link to that partition. A package installation has none.
func (m *Machine) statePartition() string { return filepath.Join(m.First.Run, "state") }

// Link is a network interface.
type Link struct {
	Name      string
	Device    bool // not a virtual interface
	Carrier   bool
	Addresses []string // without link-local ones
}

// Local returns this machine. client connects to its lunard.
func Local(client *api.Client) (*Machine, error) {
	slots, err := slot.Local()
	if err != nil {
		return nil, err
	}
	return &Machine{
		Client: client, First: firstboot.Local(), Slots: slots, Release: "/usr/lib/os-release", Synced: "/run/systemd/timesync/synchronized",
		Var: "/var/lib", Show: unitProperties, Journal: lastLogLine, Links: links, Now: time.Now,
		SAN: san.Local().Summary,
	}, nil
}

// queryLimit bounds each query, so that a hung service is reported instead of awaited.
const queryLimit = 3 * time.Second

// collect gathers the whole status.
func (m *Machine) collect(ctx context.Context) *machineStatus {
	s := &machineStatus{}
	m.collectSettings(s)
	m.collectImage(s)
	m.collectLinks(s)
	m.collectSAN(s)
	m.collectClock(s)
	m.collectDisk(s)
	if m.collectDaemon(ctx, s) {
		m.collectCluster(ctx, s)
		m.collectWeb(ctx, s)
	}
	slices.Sort(s.alarms)
	s.alarms = slices.Compact(s.alarms)
	return s
}

func (m *Machine) collectSettings(s *machineStatus) {
	s.name, _ = os.Hostname()
	r, err := firstboot.LastReport(m.First.Run)
	if err != nil {
		s.alarm("the settings of this machine were not applied (lunar-configure.service): %v", err)
		return
	}
	s.name = r.Name
	s.locked = r.Settings[firstboot.Console] == firstboot.ConsoleStatus && !m.inRecovery()
	s.trusted = !s.locked
	for name, why := range r.Problems {
		s.alarm("the setting %s is wrong: %s", name, why)
	}
	for _, note := range r.Notes {
		s.alarm("%s", note)
	}
	s.ssh = "off; set a key to allow root logins"
	if r.Settings[firstboot.SSHKey] != "" {
		s.ssh = "on, for root, by key"
	}
}

// inRecovery reports whether the boot loader's recovery entry was chosen.
func (m *Machine) inRecovery() bool {
	return slices.Contains(strings.Fields(m.First.Cmdline), "lunar.recovery=1")
}

func (m *Machine) collectImage(s *machineStatus) {
	st, err := m.Slots.Status()
	switch {
	case errors.Is(err, slot.ErrNoAppliance):
		s.version = "installed as a package"
	case err != nil:
		s.alarm("updates: %v: restart the machine", err)
	}
	for i := range st.Slots {
		one := &st.Slots[i]
		if one.Booted {
			s.version = fmt.Sprintf("%s, slot %s", one.Version, one.Name)
		} else {
			s.otherVersion = one.Version
		}
		if one.Failed && !one.Booted {
			s.alarm("%s", st.Text)
		}
	}
	if st.Trial || s.otherVersion != "" {
		s.image = st.Text
	}
}

func (m *Machine) collectLinks(s *machineStatus) {
	all, err := m.Links()
	if err != nil {
		s.alarm("the network cannot be read: %v", err)
		return
	}
	cables, addresses := 0, 0
	var names []string
	idle := map[string][]string{} // a server's unused ports share a line, by cause
	for i := range all {
		l := &all[i]
		if !l.Device && len(l.Addresses) == 0 {
			continue
		}
		for _, a := range l.Addresses {
			s.addresses = append(s.addresses, strings.Split(a, "/")[0])
		}
		words := strings.Join(l.Addresses, ", ")
		switch {
		case !l.Carrier:
			words = "no cable"
		case words == "":
			words = "no address"
		}
		if l.Device {
			names = append(names, l.Name)
		}
		if l.Carrier {
			cables++
			addresses += len(l.Addresses)
		}
		if l.Carrier && len(l.Addresses) > 0 {
			s.links = append(s.links, l.Name+"  "+words)
		} else {
			idle[words] = append(idle[words], l.Name)
		}
	}
	for _, why := range slices.Sorted(maps.Keys(idle)) {
		s.links = append(s.links, strings.Join(idle[why], ", ")+"  "+why)
	}
	switch {
	case len(s.links) == 0:
		s.links = []string{"none"}
		s.alarm("no network: no supported network interface was found")
	case cables == 0:
		s.alarm("no network: no cable or no link on %s", strings.Join(names, ", "))
	case addresses == 0:
		s.alarm("no network: no address; no DHCP server answers, or the configured address matches no interface")
	}
}

// maxImageAgeYears is how far after the image's date a clock is still plausible.
const maxImageAgeYears = 10

func (m *Machine) collectClock(s *machineStatus) {
	now := m.Now().UTC()
	_, err := os.Stat(m.Synced)
	synced := err == nil
	s.clock = now.Format("2006-01-02 15:04") + " UTC, "
	if synced {
		s.clock += "synchronized with a time server"
	} else {
		s.clock += "not synchronized"
	}
	made, err := os.Stat(m.Release)
	if err != nil || synced {
		return
	}
	date := made.ModTime().UTC()
	if now.Before(date.Add(-24*time.Hour)) || now.After(date.AddDate(maxImageAgeYears, 0, 0)) {
		s.alarm("the clock is wrong: it says %s, but this image was built on %s: set the clock, or a time server",
			now.Format("2 January 2006"), date.Format("2 January 2006"))
	}
}

// Below these the state partition counts as full.
const (
	minFreeBytes   = 16 << 20
	minFreeDivisor = 50 // that is, 1/50 of its size
)

func (m *Machine) collectDisk(s *machineStatus) {
	if why, err := os.ReadFile(filepath.Join(m.First.Run, slot.StateDamaged)); err == nil {
		s.damaged = true
		s.alarm("the state partition is damaged, and lunard does not run without it: %s", strings.TrimSpace(string(why)))
		return
	}
	var st unix.Statfs_t
	if err := unix.Statfs(m.Var, &st); err != nil {
		s.alarm("the state partition cannot be read: %v", err)
		return
	}
	free := int64(st.Bavail) * st.Bsize
	switch {
	case st.Flags&unix.ST_RDONLY != 0:
		s.alarm("the state partition is read-only: the kernel found it damaged, or its disk is failing: restart " +
			"the machine to check it")
	case free < minFreeBytes || st.Bavail < st.Blocks/minFreeDivisor:
		more := ""
		if _, err := os.Lstat(m.statePartition()); err == nil { // an image's initrd enlarges it
			more = ", or enlarge the disk and restart"
		}
		s.alarm("the state partition is full: %s left on %s: free space from the menu%s",
			api.FormatSize(free), m.Var, more)
	}
}

// collectDaemon adds lunard's state and reports whether it can be queried.
func (m *Machine) collectDaemon(ctx context.Context, s *machineStatus) bool {
	ctx, cancel := context.WithTimeout(ctx, queryLimit)
	defer cancel()
	p, err := m.Show(ctx, "lunard.service")
	if err != nil {
		s.lunard = "not known"
		if ctx.Err() != nil { // err only says that systemctl was killed
			err = fmt.Errorf("timeout after %v; the machine may be overloaded", queryLimit)
		}
		s.alarm("systemd does not answer: %v", err)
		return false
	}
	s.lunard = p["ActiveState"]
	s.alarms = append(s.alarms, statusline.Alarms(p["StatusText"])...)
	switch p["ActiveState"] {
	case "active":
		s.lunard = p["StatusText"]
		return true
	case "activating", "reloading", "deactivating":
		s.lunard += ": " + p["StatusText"]
	default:
		if p["ConditionResult"] == "no" && s.damaged {
			return false
		}
		if p["Job"] != "" { // a start is queued, for example behind the network
			s.lunard += ": it is about to start"
			return false
		}
		s.alarm("lunard is not running (%s): %s", p["Result"], m.Journal(ctx, "lunard.service"))
	}
	return false
}

func (m *Machine) collectCluster(ctx context.Context, s *machineStatus) {
	ctx, cancel := context.WithTimeout(ctx, queryLimit)
	defer cancel()
	c, err := m.Client.Cluster(ctx)
	if err != nil {
		s.alarm("lunard does not answer: %v", err)
		return
	}
	if c.ID == "" {
		s.cluster = "none"
		s.hints = append(s.hints, "create or join a cluster on the Setup page of the web console")
	} else {
		s.cluster = fmt.Sprintf("%s, %s, %d of %d voters up",
			c.ID, words.Count(len(c.Nodes), "node"), c.Living, c.Voters)
		if len(s.addresses) > 1 { // only members reach an address that the cluster has assigned
			s.addresses = slices.DeleteFunc(s.addresses, func(a string) bool { return a == c.Address })
		}
		if len(s.addresses) > 0 {
			s.hints = append(s.hints, "to add a node, use the Setup page of the web console, or run `lunarctl "+
				"cluster token` here and enter "+s.addresses[0]+" as its join address")
		}
	}
	if c.Reason != "" {
		s.alarm("cluster: %s", c.Reason)
	}
	for i := range c.Nodes {
		if n := &c.Nodes[i]; !n.Maintenance && (n.State == api.NodeDown || n.State == api.NodeSilent) {
			s.alarm("node %s is %s", n.Name, n.State)
		}
	}
	volumes, err := m.Client.Volumes(ctx)
	if err != nil {
		s.alarm("the volumes cannot be listed: %v", err)
	}
	for i := range volumes {
		v := &volumes[i]
		line := fmt.Sprintf("%s  %s", v.Name, v.State)
		if v.Reason != "" {
			line += " (" + v.Reason + ")"
		}
		if v.Size > 0 {
			line += fmt.Sprintf(", %s free of %s", api.FormatSize(v.Free), api.FormatSize(v.Size))
		}
		s.volumes = append(s.volumes, line+", coordinator "+cmp.Or(v.Coordinator, "none"))
	}
}

// unitProperties returns a unit's state from systemctl show.
func unitProperties(ctx context.Context, unit string) (map[string]string, error) {
	out, err := exec.CommandContext(ctx, "systemctl", "show", "--property=ActiveState,StatusText,Result,ConditionResult,Job", unit).Output()
	if err != nil {
		return nil, err
	}
	p := map[string]string{}
	for line := range strings.Lines(string(out)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		p[name] = value
	}
	return p, nil
}

func lastLogLine(ctx context.Context, unit string) string {
	out, err := exec.CommandContext(ctx, "journalctl", "--no-pager", "--output=cat", "--lines=1", "--boot", "_SYSTEMD_UNIT="+unit).Output()
	if err != nil || len(out) == 0 {
		return "journalctl -u lunard shows the cause"
	}
	return strings.TrimSpace(string(out))
}

func links() ([]Link, error) {
	all, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	var out []Link
	for _, i := range all {
		if i.Flags&net.FlagLoopback != 0 {
			continue
		}
		_, device := os.Stat("/sys/class/net/" + i.Name + "/device")
		l := Link{Name: i.Name, Device: device == nil, Carrier: i.Flags&net.FlagRunning != 0}
		addresses, _ := i.Addrs()
		for _, a := range addresses {
			if n, ok := a.(*net.IPNet); ok && !n.IP.IsLinkLocalUnicast() {
				l.Addresses = append(l.Addresses, n.String())
			}
		}
		out = append(out, l)
	}
	return out, nil
}
