package lab

import (
	"context"
	_ "embed" // own_kernel_initiator.sh
	"fmt"
	"net"
	"os/exec"
)

//go:embed own_kernel_initiator.sh
var initiatorScript string

// InitiatorConfig describes the initiator of a host. The zero value gives Debian's defaults.
type InitiatorConfig struct {
	// Name is the initiator name. The default is InitiatorPrefix and the host's name.
	Name string
	// Iscsid is added to /etc/iscsi/iscsid.conf, whose last line for a setting counts.
	Iscsid string
	// Multipath becomes /etc/multipath/conf.d/lunar.conf.
	Multipath string
	// NoMultipath leaves multipathd out. Its programs remain.
	NoMultipath bool
}

// InitiatorPrefix begins the default initiator name of a host.
const InitiatorPrefix = "iqn.2026-01.lunar.test:"

// StartInitiator runs systemd-udevd, iscsid and multipathd in the host's own kernel, now and after each
// later boot. Each boot begins without records of targets and maps. The daemons' logs lie in the lab's
// folder.
//
// The kernel has no SCSI device handlers. multipathd still reads the states of ALUA and groups the
// paths by them, but the kernel itself knows nothing of these states.
func (h *Host) StartInitiator(ctx context.Context, c InitiatorConfig) error {
	for _, tool := range []string{"udevadm", "iscsid", "multipathd"} {
		if _, err := exec.LookPath(tool); err != nil {
			return fmt.Errorf("%w: run appliance/test/packages.sh initiator", err)
		}
	}
	if c.Name == "" {
		c.Name = InitiatorPrefix + h.own.name
	}
	return h.AtBoot(ctx, initiatorScript,
		h.lab.Path(h.own.name), c.Name, c.Iscsid, c.Multipath, fmt.Sprint(!c.NoMultipath))
}

// CutPortal makes the host's own kernel lose what it sends to one TCP address, which may be its own.
// Connections fall silent, and new ones fail at once. It lasts until RestorePortal or the next boot.
func (h *Host) CutPortal(ctx context.Context, portal string) error {
	return h.editPortalRule(ctx, "add", portal)
}

// RestorePortal undoes CutPortal.
func (h *Host) RestorePortal(ctx context.Context, portal string) error {
	return h.editPortalRule(ctx, "del", portal)
}

func (h *Host) editPortalRule(ctx context.Context, how, portal string) error {
	// The rule for the host's own addresses comes first, unless it is moved. "iif lo" spares other hosts.
	const script = `family=-4; [[ $2 != *:* ]] || family=-6
if [ -n "$(ip $family rule list priority 0)" ]; then
	ip $family rule add priority 2 lookup local
	ip $family rule del priority 0
fi
ip $family rule "$1" priority 1 iif lo to "$2" ipproto tcp dport "$3" blackhole`
	address, port, err := net.SplitHostPort(portal)
	if err == nil {
		_, err = h.Shell(ctx, script, how, address, port)
	}
	return err
}
