package clusterfs

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

// Shares of a local XFS file's IOPS for a file in the namespace. The product misses the goal. A floor is about two
// thirds of the lowest share in figures.md, and TestSpeed fails below it.
const (
	speedGoal     = 0.8
	floorOnDisk   = 0.3
	floorInMemory = 0.2
)

// TestSpeed compares fio on a node other than the coordinator with a plain XFS on the same kind of
// loop device: in memory, or on disk with LUNAR_DISK. It runs only if LUNAR_RUNS gives the number
// of rounds.
func TestSpeed(t *testing.T) {
	var rounds int
	if _, err := fmt.Sscan(os.Getenv("LUNAR_RUNS"), &rounds); err != nil {
		t.Skip("it measures for LUNAR_RUNS rounds: make suite NAME=namespace")
	}
	b := newTestClusterOn(t, os.Getenv("LUNAR_DISK") != "")
	_, others := b.roles()
	paths := map[string]string{"namespace": b.pathOn(others[0], "disk.img"), "xfs": b.plainFile()}
	for _, path := range paths {
		b.fillForFio(path)
	}
	floor := floorInMemory
	if b.disk {
		floor = floorOnDisk
	}
	for _, rw := range []string{"randread", "randwrite"} {
		got := map[string][]float64{}
		for range rounds {
			for _, name := range []string{"xfs", "namespace"} {
				got[name] = append(got[name], b.measureIOPS(paths[name], rw))
			}
		}
		ratio := labtest.Median(got["namespace"]) / labtest.Median(got["xfs"])
		t.Logf("%s: namespace %.0f, xfs %.0f I/Os a second, %.2f; rounds %v", rw,
			labtest.Median(got["namespace"]), labtest.Median(got["xfs"]), ratio, got)
		if ratio < floor {
			t.Errorf("%s: %.2f is below the floor of %.2f", rw, ratio, floor)
		} else if ratio < speedGoal {
			bars.Missed(t, "%s: below the goal of %.1f", rw, speedGoal)
		}
	}
	text, err := others[0].Ctl(b.ctx, "volume", "show", lab.ClusterVolume)
	labtest.Check(t, err)
	t.Log(text)
	b.ejectAndCheck()
}

// TestRequestsPerIO counts what TestSpeed times: each small read or overwrite of a file is one request to the disk, of
// the same size and without a flush. The slack is for the file system's metadata and the cluster's probes.
func TestRequestsPerIO(t *testing.T) {
	const ios, block, slack = 4000, 4096, 400
	b := newTestClusterOn(t, false)
	_, others := b.roles()
	path := b.pathOn(others[0], "disk.img")
	b.fillForFio(path)
	var devices []string
	for _, n := range b.Nodes {
		devices = append(devices, n.Path.Path)
	}
	for _, rw := range []string{"randread", "randwrite"} {
		c, err := lab.CountRequests(func() error {
			b.runFio(path, rw, fmt.Sprint("--number_ios=", ios))
			return nil
		}, devices...)
		labtest.Check(t, err)
		t.Logf("%d of %s: %+v", ios, rw, c)
		moved := c.BytesRead + c.BytesWritten
		if c.Reads+c.Writes+c.Flushes > ios+slack || moved < ios*block || moved > (ios+slack)*block {
			t.Errorf("%s does not take one request for each I/O", rw)
		}
	}
	b.ejectAndCheck()
}

func (b *testCluster) fillForFio(path string) {
	b.t.Helper()
	b.run("dd", "if=/dev/urandom", "of="+path, "bs=1M", fmt.Sprintf("count=%d", imageSize/mib),
		"oflag=direct", "conv=notrunc,fsync", "status=none")
}

// runFio does 4 KiB I/O at depth 32, and returns the report.
func (b *testCluster) runFio(path, rw string, options ...string) string {
	b.t.Helper()
	return b.run(append([]string{"fio", "--name=speed", "--filename=" + path, "--rw=" + rw, "--bs=4k", "--ioengine=libaio",
		"--iodepth=32", "--direct=1", fmt.Sprintf("--size=%d", imageSize), "--output-format=json"}, options...)...)
}

// plainFile returns a file on a plain XFS.
func (b *testCluster) plainFile() string {
	b.t.Helper()
	file := fmt.Sprintf("/dev/shm/lunar-speed-%d", os.Getpid())
	if b.disk {
		file = b.lab.Path("peer.raw")
	}
	b.run("fallocate", "-l", fmt.Sprint(512*mib), file)
	b.t.Cleanup(func() { _ = os.Remove(file) })
	device := strings.TrimSpace(b.run("losetup", "--find", "--show", "--direct-io=on", file))
	defer b.run("losetup", "--detach", device) // when it is unmounted
	b.run("mkfs.xfs", "-q", device)
	m, err := b.lab.Mount(device, "peer", "xfs", 0)
	labtest.Check(b.t, err)
	return filepath.Join(m.Path, "file")
}

// measureIOPS returns the rate of 4 KiB I/O at depth 32.
func (b *testCluster) measureIOPS(path, rw string) float64 {
	b.t.Helper()
	out := b.runFio(path, rw, "--time_based", "--runtime=2", "--ramp_time=1")
	var report struct {
		Jobs []struct{ Read, Write struct{ IOPS float64 } }
	}
	labtest.Check(b.t, json.Unmarshal([]byte(out[strings.Index(out, "{"):]), &report))
	return math.Round(report.Jobs[0].Read.IOPS + report.Jobs[0].Write.IOPS)
}
