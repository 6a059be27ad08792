package device

import (
	"fmt"
	"math"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// Endless is the Limit of a device whose kernel may send a write again at any time.
const Endless = time.Duration(math.MaxInt64 / 4) // sums with it do not overflow

// LateWrites describes how long this machine's kernel may queue and retry a write to a device.
type LateWrites struct {
	Limit  time.Duration // 0 if sysfs shows no time-outs
	Outage time.Duration // the part of it for which I/O waits while the connection is lost
	Reason string        // the settings that make it up
	Advice string        // how to make it shorter; "" where there is no such setting

	EndlessQueue bool // a multipath map queues, and the kernel has no time limit for that
}

// noPathAdvice explains how to keep a multipath map from queueing for ever. It names the WWID
// because overrides would reach the guests' disks too, on a node that is a hypervisor.
const noPathAdvice = "set no_path_retry fail for the LUN's WWID, in the section multipaths of /etc/multipath.conf, " +
	"and run multipathd reconfigure"

// multipathParameters is the folder of dm-multipath's settings. Tests replace it.
var multipathParameters = "/sys/module/dm_multipath/parameters"

// Describe returns the limit and its reason as text.
func (l LateWrites) Describe() string {
	if l.Limit >= Endless {
		return "for ever (" + l.Reason + ")"
	}
	return fmt.Sprintf("%v (%s)", l.Limit, l.Reason)
}

// LateWritesOf computes the limit from the current settings of the device at path.
func LateWritesOf(path string) LateWrites {
	return lateWritesAt("/sys/class/block/" + sysName(resolve(path)))
}

// sysName returns the name in sysfs of a device below /dev.
func sysName(device string) string {
	return strings.ReplaceAll(strings.TrimPrefix(device, "/dev/"), "/", "!")
}

// The kernel's defaults, used where sysfs has no value: SD_MAX_RETRIES of drivers/scsi/sd.h, and
// nvme_core's parameters max_retries and io_timeout.
const (
	defaultRetries = 5
	defaultTimeout = 30 * time.Second
)

// lateWritesAt returns the longest limit of the disks at or below the sysfs folder sys.
func lateWritesAt(sys string) LateWrites {
	sys = resolve(sys)
	if readAttr(sys, "partition") != "" {
		sys = filepath.Dir(sys)
	}
	paths := lateWritesBelow(sys)
	if strings.HasPrefix(readAttr(sys, "dm/uuid"), mapPrefix) {
		return paths.withQueueing(sys)
	}
	return paths
}

// withQueueing adds the time for which the multipath map at sys may queue without a path. Only the kernel's timer
// counts: no_path_retry depends on multipathd, which may stop together with lunard.
//
// The timer counts even if the map does not queue now. The result stands for the maps of other nodes too, and
// StopQueueing or multipathd may have turned queueing off on this node alone.
func (l LateWrites) withQueueing(sys string) LateWrites {
	queued, _ := secondsOf(multipathParameters, "queue_if_no_path_timeout_secs")
	switch {
	case queued == 0 || queued == Endless:
		if queues, _ := queuesForEverAt(sys); !queues { // on an error, the paths decide
			return l
		}
		return LateWrites{
			Limit: Endless, Reason: "multipath queues while there is no path", Advice: noPathAdvice, EndlessQueue: true,
		}
	case l.Limit >= Endless:
		return l
	}
	l.Limit += queued
	l.Reason = strings.TrimSuffix(fmt.Sprintf("%v in multipath's queue, %s", queued, l.Reason), ", ")
	l.Advice = noPathAdvice + ", and then set dm_multipath's queue_if_no_path_timeout_secs to 0"
	return l
}

// lateWritesBelow is lateWritesAt without the queue of a multipath map at sys.
func lateWritesBelow(sys string) LateWrites {
	below, _ := filepath.Glob(sys + "/slaves/*")
	if len(below) == 0 {
		return lateWritesOfDisk(sys)
	}
	var longest LateWrites
	for _, path := range below {
		if l := lateWritesAt(path); l.Limit > longest.Limit {
			longest = l
		}
	}
	return longest
}

// outageSetting locates the time for which a transport queues commands while it is disconnected.
type outageSetting struct {
	setting string
	attrs   []string // globs below a sysfs folder; the first that is not off applies
	advice  string
}

var scsiOutages = []outageSetting{
	{"the iSCSI session's recovery_tmo", []string{"iscsi_session/*/recovery_tmo"},
		"set node.session.timeo.replacement_timeout to a few seconds (iscsiadm --op update) and log in again"},
	{"the Fibre Channel port's time-out", []string{"fc_remote_ports/*/fast_io_fail_tmo", "fc_remote_ports/*/dev_loss_tmo"},
		"set fast_io_fail_tmo to 5 in multipath.conf"},
	{"the SRP port's time-out", []string{"srp_remote_ports/*/fast_io_fail_tmo", "srp_remote_ports/*/dev_loss_tmo"},
		"set fast_io_fail_tmo to 5 in multipath.conf"},
}

var nvmeOutage = outageSetting{"the NVMe controller's time-out", []string{"fast_io_fail_tmo", "ctrl_loss_tmo"},
	"connect with `nvme connect --fast_io_fail_tmo=5`"}

func lateWritesOfDisk(sys string) LateWrites {
	parent := resolve(sys + "/device")
	if strings.HasPrefix(filepath.Base(sys), "nvme") {
		return lateWritesOfNVMe(parent)
	}
	seconds, ok := secondsOf(parent, "timeout")
	if !ok {
		return LateWrites{}
	}
	tries := tryLimit(parent)
	if tries == 0 || seconds == Endless {
		return LateWrites{Limit: Endless, Reason: "the SCSI disk's max_retries or timeout has no limit",
			Advice: "set max_retries to 5 and timeout to 30"}
	}
	out := LateWrites{Limit: seconds * time.Duration(tries), Reason: fmt.Sprintf("%d tries of %v by the SCSI disk's time-out", tries, seconds),
		Advice: "set a shorter time-out in /sys/block/" + filepath.Base(sys) + "/device/timeout"}
	for dir := parent; len(dir) > 1; dir = filepath.Dir(dir) {
		for _, o := range scsiOutages {
			if kept, ok := o.longest([]string{dir}); ok {
				return out.withOutage(o, kept, seconds)
			}
		}
	}
	return out
}

// tryLimit returns how often the kernel sends a command to a SCSI disk, or 0 for no limit.
func tryLimit(parent string) int {
	files, _ := filepath.Glob(parent + "/scsi_disk/*/max_retries")
	for _, f := range files {
		if n, err := strconv.Atoi(strings.TrimSpace(readAttr(filepath.Dir(f), filepath.Base(f)))); err == nil {
			return max(0, n+1) // -1 is without limit
		}
	}
	return defaultRetries + 1
}

// nvmeParameters is the folder of the NVMe driver's settings. Tests replace it.
var nvmeParameters = "/sys/module/nvme_core/parameters"

// lateWritesOfNVMe returns the limit for a namespace's controller, or for all its controllers under
// native multipath.
func lateWritesOfNVMe(parent string) LateWrites {
	tries, timeout := defaultRetries+1, defaultTimeout // at least: queues keep their first settings
	if n, err := strconv.Atoi(strings.TrimSpace(readAttr(nvmeParameters, "max_retries"))); err == nil {
		tries = max(tries, n+1)
	}
	if set, ok := secondsOf(nvmeParameters, "io_timeout"); ok {
		timeout = max(timeout, set)
	}
	if timeout > Endless/time.Duration(tries) {
		return LateWrites{Limit: Endless, Reason: "nvme_core's io_timeout has no limit", Advice: "boot with nvme_core.io_timeout=30"}
	}
	out := LateWrites{Limit: time.Duration(tries) * timeout, Reason: fmt.Sprintf("%d tries of %v by the NVMe driver", tries, timeout)}
	controllers, _ := filepath.Glob(parent + "/nvme*")
	if kept, ok := nvmeOutage.longest(append(controllers, parent)); ok {
		return out.withOutage(nvmeOutage, kept, timeout)
	}
	return out
}

// withOutage adds an outage and the attempt that the kernel makes after reconnecting.
func (l LateWrites) withOutage(o outageSetting, kept, try time.Duration) LateWrites {
	l.Advice, l.Outage = o.advice, kept
	if kept == Endless {
		l.Limit, l.Reason = Endless, o.setting+" is off"
		return l
	}
	l.Limit += kept + try
	l.Reason = fmt.Sprintf("%v by %s, %s, and one more", kept, o.setting, l.Reason)
	return l
}

// longest returns the largest value of the setting in folders, or false if none has it.
func (o outageSetting) longest(folders []string) (kept time.Duration, ok bool) {
	for _, folder := range folders {
		one, has := time.Duration(0), false
		for _, pattern := range o.attrs {
			files, _ := filepath.Glob(filepath.Join(folder, pattern))
			for _, f := range files {
				if d, found := secondsOf(filepath.Dir(f), filepath.Base(f)); found {
					one, has = d, true
				}
			}
			if has && one != Endless {
				break
			}
		}
		if has {
			kept, ok = max(kept, one), true
		}
	}
	return kept, ok
}

// secondsOf reads a time-out of sysfs: whole seconds, or off.
func secondsOf(folder, file string) (d time.Duration, ok bool) {
	text := strings.TrimSpace(readAttr(folder, file))
	if text == "off" || strings.HasPrefix(text, "-") {
		return Endless, true
	}
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0, false
	}
	return time.Duration(n) * time.Second, true
}
