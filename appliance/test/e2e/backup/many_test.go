package backup

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

// runCost is what lunard has used.
type runCost struct{ ticks, written float64 }

func (n *singleNode) used() (c runCost) {
	n.t.Helper()
	read := func(name string) string {
		data, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", n.PID(), name))
		labtest.Check(n.t, err)
		return string(data)
	}
	number := func(text string) float64 {
		value, err := strconv.ParseFloat(text, 64)
		labtest.Check(n.t, err)
		return value
	}
	_, stat, _ := strings.Cut(read("stat"), ") ")
	fields := strings.Fields(stat)
	return runCost{number(fields[11]) + number(fields[12]),
		number(regexp.MustCompile(`wchar: (\d+)`).FindStringSubmatch(read("io"))[1])}
}

// costOfRuns returns the costs of a first run, a second one, and a third whose retention merges each chain.
func costOfRuns(t *testing.T, images int) (costs []runCost) {
	to := t.TempDir() // in memory, so that the cost is Lunar's, and not that of a disk's syncs
	labtest.Check(t, unix.Mount("none", to, "tmpfs", 0, ""))
	t.Cleanup(func() { labtest.Check(t, unix.Unmount(to, unix.MNT_DETACH)) })
	n := newSingleNode(t, mib)
	client := api.NewClient(n.Socket)
	defer client.Close()
	n.write("write -P 7 0 64k")
	for i := 1; i < images; i++ {
		_, err := client.CreateImage(n.ctx, api.CreateImage{Image: fmt.Sprintf("V/%04d.img", i), From: "V/disk.img"})
		labtest.Check(t, err)
	}
	for range 3 {
		before := n.used()
		if run := n.run(to, "--keep", "2"); len(run.Point.Images) != images {
			t.Fatalf("the point has %d images", len(run.Point.Images))
		}
		after := n.used()
		costs = append(costs, runCost{after.ticks - before.ticks, after.written - before.written})
	}
	return costs
}

// TestCostOfManyImages: ten times the images cost at most twelve times the CPU and the bytes written.
func TestCostOfManyImages(t *testing.T) {
	if !long {
		t.Skip("a measurement: LUNAR_LONG=1, or make suite NAME=backup")
	}
	const bar = 12
	var cpu, written [3][]float64 // ratios of each run, by round
	for range rounds {
		var few, many []runCost
		if !t.Run("250", func(t *testing.T) { few = costOfRuns(t, 250) }) ||
			!t.Run("2500", func(t *testing.T) { many = costOfRuns(t, 2500) }) {
			return
		}
		for i := range min(len(few), len(many)) {
			cpu[i] = append(cpu[i], many[i].ticks/few[i].ticks)
			written[i] = append(written[i], many[i].written/few[i].written)
		}
	}
	for i := range cpu {
		t.Logf("run %d: ratios of CPU %.1f, of bytes written %.1f", i+1, cpu[i], written[i])
		if slices.ContainsFunc(written[i], func(ratio float64) bool { return ratio > bar }) {
			t.Errorf("run %d writes %.1f times as much", i+1, written[i])
		}
		if len(cpu[i]) > 0 && labtest.Median(cpu[i]) > bar {
			bars.Missed(t, "run %d takes %.1f times the CPU; the bar is %d for the median", i+1, cpu[i], bar)
		}
	}
}
