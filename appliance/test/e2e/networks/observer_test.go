package networks

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// fastProfile configures heartbeats to suspect a node after 0.5 s.
const fastProfile = "\n[network]\nprofile = \"fast\"\n"

// suspicions returns the entries after offset from in a node's log that call another node dead or
// cut off.
func suspicions(n *lab.ClusterNode, from int) (out []string) {
	text := n.Log()
	for line := range strings.Lines(text[min(from, len(text)):]) {
		if slices.ContainsFunc([]string{`msg="node lost"`, `msg="daemon stalled"`, `msg="network down"`, "network.node-lost"}, func(s string) bool {
			return strings.Contains(line, s)
		}) {
			out = append(out, line)
		}
	}
	return out
}

// TestObserver stops a daemon for 3 s, six times its threshold, and then saturates all CPUs. The
// daemon must suspect no live node, whereas a plain detector with the same timing and priority
// does.
func TestObserver(t *testing.T) {
	onlyLong(t)
	b := newTestClusterOf(t, lab.ClusterConfig{Nodes: 3, Second: true, Lease: "30s", Extra: fastProfile})
	b.awaitNetwork(b.Network, api.NetworkUp, b.Nodes...)
	b.awaitNetwork(b.Second, api.NetworkUp, b.Nodes...)
	observer := b.Nodes[2]
	p := b.startPlainDetector(observer, b.Nodes[0])
	time.Sleep(time.Second) // beats have come
	before, from := p.suspicions(), len(observer.Log())
	const stops = 3
	for range stops {
		labtest.Check(t, observer.Freeze(b.ctx))
		p.signal(syscall.SIGSTOP)
		time.Sleep(3 * time.Second)
		observer.Thaw()
		p.signal(syscall.SIGCONT)
		time.Sleep(2 * time.Second)
		b.awaitNetwork(b.Second, api.NetworkUp, b.Nodes...)
	}
	ours, plain := suspicions(observer, from), p.suspicions()-before
	t.Logf("stopped %d times for 3 s, node %s suspects %d times, a plain detector %d times", stops, observer.Name, len(ours), plain)
	for _, line := range ours {
		t.Errorf("stopped for 3 s, node %s says %s", observer.Name, line)
	}
	if plain == 0 {
		t.Error("the plain detector suspects nobody: this proves nothing")
	}
	t.Logf("its peers say meanwhile: %q", suspicions(b.Nodes[0], 0))
	b.saturateCPUs(p, 0, 16*time.Second, b.Nodes...)
	// Starve the observer of CPU for long spans that are shorter than the lease. Its peers get the
	// same share as the busy threads.
	for _, n := range b.Nodes {
		b.renice(n, -20)
	}
	b.renice(observer, 19)
	const tries = 3
	for try := 1; b.saturateCPUs(p, -20, 8*time.Second, observer) == 0; try++ {
		if try == tries {
			t.Fatal("the plain detector suspects nobody: this proves nothing")
		}
	}
	labtest.Check(t, b.Stop())
}

// saturateCPUs runs 8 busy threads at a nice value. No observer may suspect a node, and no node may
// declare one dead. It returns the plain detector's number of suspicions.
func (b *testCluster) saturateCPUs(p *plainDetector, nice int, during time.Duration, observers ...*lab.ClusterNode) int {
	b.t.Helper()
	const threads = 8
	before, from := p.suspicions(), map[*lab.ClusterNode]int{}
	for _, n := range b.Nodes {
		from[n] = len(n.Log())
	}
	var spinning []*exec.Cmd
	for range threads {
		c := exec.Command("nice", "-n", strconv.Itoa(nice), "sh", "-c", "while :; do :; done")
		labtest.Check(b.t, c.Start())
		spinning = append(spinning, c)
	}
	time.Sleep(during)
	for _, c := range spinning {
		_ = c.Process.Kill()
		_ = c.Wait()
	}
	ours, others := 0, 0
	for _, n := range b.Nodes {
		for _, line := range suspicions(n, from[n]) {
			if !slices.Contains(observers, n) && !strings.Contains(line, "node lost") {
				others++ // the daemon that was kept from running
				continue
			}
			ours++
			b.t.Errorf("with %d threads spinning, node %s says %s", threads, n.Name, line)
		}
	}
	plain := p.suspicions() - before
	b.t.Logf("%d threads spinning for %v at nice %d: %d observers suspect %d times, a plain detector %d times; others say %d times that a daemon stalled",
		threads, during, nice, len(observers), ours, plain, others)
	return plain
}

// renice sets a daemon's priority. The heartbeat thread has its own.
func (b *testCluster) renice(n *lab.ClusterNode, nice int) {
	b.t.Helper()
	threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", n.PID()))
	labtest.Check(b.t, err)
	for _, thread := range threads {
		if id, err := strconv.Atoi(thread.Name()); err == nil {
			_ = unix.Setpriority(unix.PRIO_PROCESS, id, nice) // it may have ended
		}
	}
}

// TestKilled sends SIGKILL to a daemon. Its kernel keeps answering heartbeats, so the others see a
// live machine. The node must still lose its membership, and reuse the pinned programs when it
// restarts.
func TestKilled(t *testing.T) {
	onlyLong(t)
	bpffs(t)
	b := newTestClusterOf(t, lab.ClusterConfig{Nodes: 3, Second: true, Sys: true, Extra: fastProfile})
	for _, segment := range []*lab.Network{b.Network, b.Second} {
		b.awaitNetwork(segment, api.NetworkUp, b.Nodes...)
	}
	killed, from := b.Nodes[2], len(b.Nodes[0].Log())
	began := time.Now()
	killed.Kill()
	b.awaitPresent(killed, false)
	t.Logf("node %s is out %v after SIGKILL", killed.Name, time.Since(began).Round(time.Millisecond))
	b.awaitEvent(killed.Name, "network.daemon-stalled")
	if lines := suspicions(b.Nodes[0], from); slices.ContainsFunc(lines, func(l string) bool { return strings.Contains(l, "node lost") }) {
		t.Errorf("a node whose kernel answers is held for dead: %q", lines)
	}
	labtest.Check(t, killed.Start(b.ctx))
	b.awaitPresent(killed, true)
	b.awaitEvent(killed.Name, "network.daemon-alive")
	labtest.Check(t, b.Stop())
	if left, _ := filepath.Glob("/sys/fs/bpf/lunar/*"); len(left) > 0 {
		t.Errorf("stopped nodes leave %q pinned", left)
	}
}

// bpffs mounts the bpf file system where it belongs, if it is not there.
func bpffs(t *testing.T) {
	t.Helper()
	const at = "/sys/fs/bpf"
	var fs unix.Statfs_t
	labtest.Check(t, unix.Statfs(at, &fs))
	if os.Geteuid() != 0 || fs.Type == unix.BPF_FS_MAGIC {
		return
	}
	labtest.Check(t, unix.Mount("bpf", at, "bpf", 0, ""))
	t.Cleanup(func() {
		if err := unix.Unmount(at, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
}

// awaitPresent waits until the other nodes see n as present or absent.
func (b *testCluster) awaitPresent(n *lab.ClusterNode, want bool) {
	b.t.Helper()
	labtest.Check(b.t, lab.Poll(settleLimit, func() error {
		got, err := b.Others(n)[0].API.Node(b.ctx, n.Name)
		if err == nil && got.Present != want {
			err = fmt.Errorf("node %s is present: %t", n.Name, got.Present)
		}
		return err
	}))
}
