package validate

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"lunar/appliance/config"
	"lunar/appliance/node/fence/guard"
	"lunar/appliance/node/volumes"
	"lunar/datapath/device"
	"lunar/internal/ioflusher"
)

// hostFacts is what a node that runs guests reports about the programs beside lunard.
type hostFacts struct {
	Unread []string `json:"unread,omitempty"` // if there are any, the other facts do not count

	Multipath multipathFacts `json:"multipath"`
	Corosync  []corosyncLink `json:"corosync,omitempty"` // the one in use first
	Firewall  *firewallFacts `json:"firewall,omitempty"` // nil unless Proxmox's is on

	Flusher        bool   `json:"flusher,omitempty"`        // see PR_SET_IO_FLUSHER
	ProxmoxHA      bool   `json:"proxmoxHA,omitempty"`      // it manages a guest
	SharedWatchdog string `json:"sharedWatchdog,omitempty"` // fence.watchdog, if watchdog-mux takes it too
	LVMScans       bool   `json:"lvmScans,omitempty"`       // Lunar's LUNs
	AllowsGuests   bool   `json:"allowsGuests,omitempty"`   // storage.devices matches their disks
}

// Limits of reading a host's files.
const (
	hostLimit   = 5 * time.Second // /etc/pve is a FUSE file system, which may hang
	maxHostFile = 4 << 20
)

// guestWWID stands for the WWID of any LUN that Lunar serves.
const guestWWID = "36024c55" + "0123456789abcdef012345678"

// guestDiskNames returns the names that a host has for such a LUN: those of its multipath map, and those of a path.
func guestDiskNames() [][]string {
	const byID = "/dev/disk/by-id/"
	scsi, wwn := byID+"scsi-"+guestWWID, byID+"wwn-0x"+guestWWID[1:]
	return [][]string{
		{"/dev/dm-9", "/dev/mapper/" + guestWWID, byID + "dm-name-" + guestWWID,
			byID + "dm-uuid-mpath-" + guestWWID, scsi, wwn},
		{"/dev/" + guestPath, "/dev/disk/by-path/ip-192.0.2.1:3260-iscsi-iqn.2026-01.lunar.image:0-lun-0", scsi, wwn},
	}
}

// guestPath stands for the kernel's name of a path.
const guestPath = "sdz"

// allowsGuests looks at the patterns alone: a real device of those names may be the SAN's.
func allowsGuests(storage *config.Storage) bool {
	for _, pattern := range storage.Devices {
		for _, name := range slices.Concat(guestDiskNames()...) {
			if matched, _ := filepath.Match(pattern, name); matched {
				return true
			}
		}
	}
	return len(storage.Devices) == 0
}

// hostReader gathers hostFacts.
type hostReader struct {
	root          fs.FS
	storage       config.Storage
	watchdog      string
	heartbeatPort uint16
	isFlusher     func() bool
	reading       chan struct{} // full while a goroutine reads, so that a hung file blocks only one
}

func newHostReader(d *Deps) *hostReader {
	return &hostReader{
		root: os.DirFS("/"), storage: d.Storage, watchdog: d.GuardOptions.Watchdog,
		heartbeatPort: uint16(d.HeartbeatPort), isFlusher: ioflusher.IsSet, reading: make(chan struct{}, 1),
	}
}

// usesOwnLUNs reports whether this machine is logged in to a target of its own cluster.
func (val *Validator) usesOwnLUNs(ctx context.Context) bool {
	exported, _ := volumes.ExportedDisks(ctx, val.deps.DB, device.Paths()) // other checks need the database too
	return len(exported) > 0
}

// facts returns nil for a machine that is no hypervisor.
func (r *hostReader) facts(ctx context.Context, usesOwnLUNs bool) *hostFacts {
	files := &hostFiles{root: r.root}
	if !usesOwnLUNs && !slices.ContainsFunc([]string{"usr/bin/pvesh", "usr/libexec/lunar/login"}, files.exists) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, hostLimit)
	defer cancel()
	result := make(chan *hostFacts, 1)
	for start := r.reading; ; start = nil {
		select {
		case start <- struct{}{}:
			go func() { // outlives ctx only for as long as the kernel holds a read
				defer func() { <-r.reading }()
				result <- r.read(files)
			}()
		case facts := <-result:
			return facts
		case <-ctx.Done():
			return &hostFacts{Unread: []string{"reading a file in /etc timed out"}}
		}
	}
}

// haResource finds a guest in Proxmox's resources.cfg.
var haResource = regexp.MustCompile(`(?m)^(vm|ct):`)

func (r *hostReader) read(files *hostFiles) *hostFacts {
	out := &hostFacts{
		Multipath: readMultipath(files), Corosync: readCorosync(files), Firewall: readFirewall(files, r.heartbeatPort),
		Flusher: r.isFlusher(), LVMScans: lvmScansGuests(files),
		ProxmoxHA:    haResource.MatchString(files.text("etc/pve/ha/resources.cfg")),
		AllowsGuests: allowsGuests(&r.storage),
	}
	if r.watchdog != "" && guard.WatchdogName(r.watchdog) == guard.FirstWatchdog &&
		files.exists("usr/sbin/watchdog-mux") {
		out.SharedWatchdog = r.watchdog
	}
	out.Unread = files.failures
	if files.exists("usr/bin/pvesh") && !files.exists("etc/pve/local") {
		out.Unread = append(out.Unread, "/etc/pve is not mounted")
	}
	return out
}

// hostFiles reads files by their paths without the first slash, and collects its failures.
type hostFiles struct {
	root     fs.FS
	failures []string
}

func (h *hostFiles) exists(path string) bool {
	_, err := fs.Stat(h.root, path)
	return err == nil
}

// text returns "" for a file that is missing.
func (h *hostFiles) text(path string) string {
	var content []byte
	f, err := h.root.Open(path)
	if err == nil {
		content, err = io.ReadAll(io.LimitReader(f, maxHostFile))
		_ = f.Close()
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		h.failures = append(h.failures, err.Error())
	}
	return string(content)
}
