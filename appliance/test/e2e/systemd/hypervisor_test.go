package systemd

import (
	"path/filepath"
	"strings"
	"testing"
)

// TestHypervisor tests the package for hypervisors. Units of their names stand in for the services that run guests,
// and note whether lunard answers when they start and stop.
func TestHypervisor(t *testing.T) {
	_, deb := requireArtifacts(t)
	m := boot(t, "lunar", "--private-network")
	m.sh("dpkg -i /deb/" + filepath.Base(deb) + " && dpkg --force-depends -i /deb/lunar-hypervisor_*.deb")
	guests := "pve-guests pve-ha-lrm libvirt-guests"
	m.sh("systemctl stop lunar.target lunard")
	// By way of the target they start and stop in one transaction with lunard, as at boot and shutdown.
	m.sh(`for unit in ` + guests + `; do printf '%s\n' '[Unit]' PartOf=lunar.target '[Service]' Type=oneshot \
		RemainAfterExit=yes 'ExecStart=/usr/bin/lunarctl volume list' \
		'ExecStop=/bin/sh -c "sleep 1; lunarctl volume list && touch /run/%N.stopped"' \
		>/etc/systemd/system/$unit.service
		systemctl add-wants lunar.target $unit; done`)
	m.sh("systemctl start lunar.target && for unit in " + guests + "; do systemctl is-active $unit || exit 1; done")
	out := m.sh("lunarctl cluster validate | grep hypervisors: || true")
	if !strings.Contains(out, "hypervisors:multipath") || strings.Contains(out, "multipath on") {
		t.Errorf("validate does not accept the package's files:\n%s", out)
	}
	out = m.sh("systemctl show -p CapabilityBoundingSet,MemorySwapMax lunard")
	if !strings.Contains(out, "cap_sys_admin") ||
		!strings.Contains(out, "cap_sys_resource") || !strings.Contains(out, "MemorySwapMax=0") {
		t.Errorf("the drop-in does not add to the unit:\n%s", out)
	}
	m.sh("systemctl stop lunar.target && systemctl stop lunard")
	m.sh("for unit in " + guests + "; do test -e /run/$unit.stopped || exit 1; done")

	const login = "lunar-login@iqn.2026-01.example:my-guests"
	m.sh("systemctl enable " + login)
	out = m.sh("systemctl show -p ExecStart " + login)
	if !strings.Contains(out, "login iqn.2026-01.example:my-guests 30") {
		t.Errorf("the unit garbles the target's name: %s", out)
	}
	m.sh("test -x /usr/libexec/lunar/login && dpkg -P lunar-hypervisor && systemctl restart lunard")
	m.sh("test ! -e /etc/multipath/conf.d/lunar-hypervisor.conf")
}
