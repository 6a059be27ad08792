package stats

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/bpf/iotrace"
	"lunar/datapath/trace"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/iscsi"
)

// Tracing times this node's I/O, in lunard and in the kernel. A nil Tracing times nothing.
type Tracing struct {
	commands *trace.Tracer
	kernel   *iotrace.Trace // nil until the node serves
}

// NewTracing returns a Tracing for the given number of lanes. post must run fn on a lane.
func NewTracing(c config.Trace, lanes int, post func(lane int, fn func()) error) *Tracing {
	t := &Tracing{commands: trace.New(lanes, post)}
	t.commands.SetEnabled(c.Commands)
	return t
}

// RingClock returns the engine's clock for lane i.
func (t *Tracing) RingClock(i int) uring.Clock { return t.commands.Lane(i) }

var _ iscsi.ThrottleClock = (*trace.LaneTimer)(nil)

// FrontClock returns the iSCSI server's clock for lane i.
func (t *Tracing) FrontClock(i int) iscsi.Clock { return t.commands.Lane(i) }

// VolumeClock returns a function that gives the volumes' clock for a lane, or nil if t is nil.
func (t *Tracing) VolumeClock() func(int) volume.CommandTimer {
	if t == nil {
		return nil
	}
	return func(i int) volume.CommandTimer { return t.commands.Lane(i) }
}

// OpenKernel loads the BPF programs that time block devices and the connections to the portals.
func (t *Tracing) OpenKernel(c config.Trace, portals []net.Listener) {
	o := iotrace.Options{}
	if c.BPF == config.BPFOff {
		o.Off = `trace.bpf is "off"`
	}
	for _, l := range portals {
		if a, ok := l.Addr().(*net.TCPAddr); ok && len(o.Ports) < iotrace.MaxPorts {
			o.Ports = append(o.Ports, uint16(a.Port))
		}
	}
	t.kernel = iotrace.Load(o)
}

// Close unloads the kernel's programs. It accepts a nil receiver.
func (t *Tracing) Close() error {
	if t == nil || t.kernel == nil {
		return nil
	}
	return t.kernel.Close()
}

// status describes whether commands are timed.
func (t *Tracing) status() string {
	if !t.commands.Enabled() {
		return "off: trace.commands is false"
	}
	return "on"
}

// traceNotes returns a message for each measurement that is unavailable on this node.
func (prof *Profiler) traceNotes() (out []string) {
	if !prof.deps.Tracing.commands.Enabled() {
		out = append(out, fmt.Sprintf("node %s does not time commands: trace.commands is false in its configuration", prof.deps.Node))
	}
	for _, m := range prof.deps.Tracing.kernel.Missing() {
		out = append(out, fmt.Sprintf("node %s cannot measure %s", prof.deps.Node, m))
	}
	return out
}

// watchDevices has the kernel time the devices of all attached volumes. It returns the device names
// by st_rdev: those of one volume, or of all if volume is "".
func (prof *Profiler) watchDevices(volume string) (names map[uint64]string, err error) {
	names = map[uint64]string{}
	var all []uint64
	for _, v := range prof.deps.Volumes.All() {
		att, release := v.TryBorrow()
		if att == nil {
			continue
		}
		var st unix.Stat_t
		if unix.Fstat(att.Device.Fd(), &st) == nil {
			for dev, name := range devicePaths(st.Rdev, att.Device.Path) {
				all = append(all, dev)
				if volume == "" || volume == v.Name() {
					names[dev] = name
				}
			}
		}
		release()
	}
	return names, prof.deps.Tracing.kernel.SetDevices(all)
}

// devicePaths returns the names of dev and of the devices below it in the device mapper, by device
// number. The requests of a multipath device are timed on its paths.
func devicePaths(dev uint64, name string) map[uint64]string {
	names := map[uint64]string{dev: name}
	below, _ := filepath.Glob(fmt.Sprintf("/sys/dev/block/%d:%d/slaves/*/dev", unix.Major(dev), unix.Minor(dev)))
	for _, file := range below {
		text, err := os.ReadFile(file)
		var major, minor uint32
		if err != nil {
			continue
		}
		if _, err := fmt.Sscanf(string(text), "%d:%d", &major, &minor); err == nil {
			names[unix.Mkdev(major, minor)] = "/dev/" + filepath.Base(filepath.Dir(file)) + " of " + name
		}
	}
	return names
}

// initiatorNames returns the names of the connected initiators by host:port.
func (prof *Profiler) initiatorNames() map[string]string {
	out := map[string]string{}
	for _, s := range prof.deps.Front.Sessions() {
		out[s.Remote] = s.Initiator
	}
	return out
}

// histogram converts h to the API's form.
func histogram(h *trace.Histogram) (out api.Histogram) {
	out.Count, out.Sum, out.Buckets = h.Count(), time.Duration(h.Sum), h.Buckets
	return out
}

func kernelHistogram(h, before *iotrace.Histogram) (out api.Histogram) {
	out.Sum = time.Duration(h.Sum - before.Sum)
	for i := range h.Buckets {
		out.Buckets[i] = h.Buckets[i] - before.Buckets[i]
		out.Count += out.Buckets[i]
	}
	return out
}
