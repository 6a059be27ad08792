package cluster

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/config"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

const (
	saturationTime = 10 * time.Second // at each depth
	saturatedLease = 2 * time.Second
	// renewalBar is for the age of the last renewal when the next is confirmed. It is a sixth of the lease on an idle
	// node, and I/O stops at seven eighths.
	renewalBar = saturatedLease / 2
	gcPauseBar = 100 * time.Millisecond
)

var (
	renewedLine = regexp.MustCompile(`msg="session renewed" .*\btook=(\S+) left=(\S+)`)
	// gcLine has the two phases of a collection that stop all goroutines.
	gcLine        = regexp.MustCompile(`(?m)^gc \d+ @\S+ \S+ ([\d.]+)\+[\d.]+\+([\d.]+) ms clock`)
	suspicionLine = regexp.MustCompile(`.*(msg="(node lost|daemon stalled|network down)"|network\.node-lost).*`)
)

// TestSaturatedLanes runs three nodes with the product's lease on two CPUs, under as much I/O as they take, without and
// with raised lanes. The initiators get the lanes' priority, so that they keep up as remote hosts would. Nobody may be
// suspected, fenced or lose a session.
func TestSaturatedLanes(t *testing.T) {
	skipInCI(t)
	t.Setenv("GODEBUG", "gctrace=1")
	for _, priority := range []string{config.PriorityNormal, config.PriorityRaised} {
		t.Run(priority, func(t *testing.T) {
			b := newTestClusterOf(t, lab.ClusterConfig{
				Second: true, Lease: saturatedLease.String(), Profile: config.ProfileDefault,
				Extra: fmt.Sprintf("priority = %q\n\n[log]\nlevel = \"debug\"\n", priority), // continues [engine]
			}, testLimit)
			steps, err := b.Nodes[0].ExpectPriority(priority)
			labtest.Check(t, err)
			_, err = lab.QemuIO(b.ctx, b.Nodes[0].URL(lab.ClusterTarget), fmt.Sprint("write 0 ", imageSize))
			labtest.Check(t, err)
			b.awaitOwnMembers()
			health := b.watchHealth()
			for _, depth := range []int{1, 64} { // lanes spin at depth 1
				b.saturate(depth, steps)
			}
			health.expectOnly()
			b.ejectAndCheck()
		})
	}
}

// twoCPUs returns a list for taskset.
func twoCPUs(t *testing.T) string {
	var allowed unix.CPUSet
	labtest.Check(t, unix.SchedGetaffinity(0, &allowed))
	var cpus []int
	for cpu := 0; len(cpus) < min(2, allowed.Count()); cpu++ {
		if allowed.IsSet(cpu) {
			cpus = append(cpus, cpu)
		}
	}
	return fmt.Sprintf("%d,%d", cpus[0], cpus[len(cpus)-1])
}

// saturate reads and writes through every node for saturationTime, and meanwhile changes the database.
func (b *testCluster) saturate(depth, niceSteps int) {
	cpus := twoCPUs(b.t)
	var hosts []*lab.Process
	logged, before := map[*lab.ClusterNode]int{}, b.commands()
	for _, n := range b.Nodes {
		labtest.Check(b.t, lab.Poll(time.Minute, func() error { // fails if a thread ends meanwhile
			_, err := lab.Run(b.ctx, "taskset", "-a", "-p", "-c", cpus, strconv.Itoa(n.PID()))
			return err
		}))
		logged[n] = len(n.Log())
		argv := []string{"taskset", "-c", cpus, "nice", "-n", strconv.Itoa(-niceSteps), "qemu-img", "bench", "-f", "raw",
			"-t", "none", "-c", "2000000000", "-s", "4k", "-S", "12k", "-d", strconv.Itoa(depth),
			n.URL(lab.ClusterTarget)}
		if n != b.Nodes[1] {
			argv = append(argv, "-w")
		}
		host, err := b.lab.Start(argv...)
		labtest.Check(b.t, err)
		hosts = append(hosts, host)
	}
	began := time.Now()
	slowest := b.changeDatabase(saturationTime)
	for _, host := range hosts {
		select {
		case <-host.Exited():
			b.t.Errorf("an initiator has ended: %s", host.Log())
		default:
			host.Kill()
		}
	}
	b.t.Logf("depth %d: %.0f IOPS; the slowest change of the database took %v",
		depth, float64(b.commands()-before)/time.Since(began).Seconds(), slowest.Round(time.Millisecond))
	for _, n := range b.Nodes {
		b.judgeSaturated(n.Name, n.Log()[logged[n]:])
	}
}

// commands returns the number of reads and writes that all nodes have counted.
func (b *testCluster) commands() (sum uint64) {
	for _, n := range b.Nodes {
		c := b.counters(n)
		sum += c.DirectReads + c.DirectWrites + c.RedirectedReads + c.RedirectedWrites
	}
	return sum
}

// changeDatabase creates and deletes a target through each node in turn, and returns the longest that one pair took.
// That also makes garbage, and takes locks that lanes need.
func (b *testCluster) changeDatabase(during time.Duration) (slowest time.Duration) {
	for i, end := 0, time.Now().Add(during); time.Now().Before(end); i++ {
		node, name, began := b.Nodes[i%len(b.Nodes)].API, fmt.Sprint(lab.ClusterTarget, "-", i), time.Now()
		_, err := node.CreateTarget(b.ctx, name)
		labtest.Check(b.t, err)
		labtest.Check(b.t, node.DeleteTarget(b.ctx, name, false))
		slowest = max(slowest, time.Since(began))
	}
	return slowest
}

// judgeSaturated holds what a node has logged under load against the bars.
func (b *testCluster) judgeSaturated(node, log string) {
	for _, line := range suspicionLine.FindAllString(log, -1) {
		b.t.Errorf("node %s says %s", node, line)
	}
	took, left := b.durations(renewedLine, log, "")
	if len(took) == 0 {
		b.t.Fatalf("node %s has logged no renewal", node)
	}
	first, second := b.durations(gcLine, log, "ms")
	age, pause := saturatedLease-slices.Min(left), slices.Max(slices.Concat(first, second, []time.Duration{0}))
	b.t.Logf("  %s: the slowest of %d renewals took %v, the lease's greatest age was %v; %d collections paused up to %v",
		node, len(took), slices.Max(took).Round(time.Millisecond), age.Round(time.Millisecond), len(first), pause)
	bars.AtMost(b.t, "the time from one renewal until the next was confirmed", age, renewalBar)
	bars.AtMost(b.t, "a pause of the garbage collector", pause, gcPauseBar)
}

// durations returns the two groups of each match.
func (b *testCluster) durations(line *regexp.Regexp, log, unit string) (first, second []time.Duration) {
	parse := func(text string) time.Duration {
		d, err := time.ParseDuration(text + unit)
		labtest.Check(b.t, err)
		return d
	}
	for _, m := range line.FindAllStringSubmatch(log, -1) {
		first, second = append(first, parse(m[1])), append(second, parse(m[2]))
	}
	return first, second
}
