package san

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"lunar/appliance/api"
)

const scanTimeout = time.Minute

// scanBuses makes the kernel look for new LUNs and namespaces. It resets no link and removes no disk.
func (m *Machine) scanBuses(ctx context.Context) error {
	if !m.scanning.CompareAndSwap(false, true) {
		return api.Errorf(api.Busy, "an earlier scan has not finished").WithHint("check the node's SAN paths")
	}
	done := make(chan error, 1)
	go func() { // a write to sysfs cannot be interrupted
		var err error
		for file, value := range m.scanTriggers() {
			err = errors.Join(err, os.WriteFile(file, []byte(value), 0o200))
		}
		m.scanning.Store(false)
		done <- err
	}()
	ctx, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return api.Errorf(api.Unavailable, "the scan has not finished within %v, and continues", scanTimeout)
	}
}

// scanTriggers returns the sysfs files that start a scan, with their values. It leaves out the host's own iSCSI and
// NVMe sessions, USB disks, and ATA ports, whose scan resets the link.
func (m *Machine) scanTriggers() map[string]string {
	const everyLUN = "- - -"
	triggers := map[string]string{}
	for _, dir := range glob(m.path("/sys/class/scsi_host/host*")) {
		place, _ := os.Readlink(dir)
		local := strings.Contains(place, "/ata") || strings.Contains(place, "/usb")
		if !local && !exists(m.path("/sys/class/iscsi_host/"+filepath.Base(dir))) {
			triggers[dir+"/scan"] = everyLUN
		}
	}
	for _, s := range filter(m.sessions(), func(s session) bool { return s.owner != "" && s.up }) {
		if s.protocol == api.SANNVMeTCP {
			triggers[s.dir+"/rescan_controller"] = "1"
		} else if device, err := filepath.EvalSymlinks(s.dir + "/device"); err == nil {
			triggers[m.path("/sys/class/scsi_host/"+filepath.Base(filepath.Dir(device))+"/scan")] = everyLUN
		}
	}
	return triggers
}
