package clusterfs

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestSameEverywhere uses one image as a file on all nodes and over iSCSI. Each must see the
// others' changes.
func TestSameEverywhere(t *testing.T) {
	b := newTestCluster(t)
	coordinator, others := b.roles()
	b.sameData(coordinator, others)
	b.sameHoles()
	b.sameNames(coordinator, others)
	b.sameFolders(coordinator, others)
	b.checkBusyFiles(others)
	b.diskImages(others)
	b.smallFiles(others)
	b.ejectAndCheck()
}

// sameData writes through one node, and reads through the others and by iSCSI.
func (b *testCluster) sameData(coordinator *lab.ClusterNode, others []*lab.ClusterNode) {
	b.t.Helper()
	source, err := b.lab.RandomFile("source.raw", imageSize, 4)
	labtest.Check(b.t, err)
	b.run("dd", "if="+source, "of="+b.pathOn(others[0], "disk.img"), "bs=1M", "oflag=direct", "conv=notrunc,fsync", "status=none")
	for _, n := range b.Nodes {
		b.run("cmp", source, b.pathOn(n, "disk.img"))
		labtest.Check(b.t, lab.Equal(b.ctx, source, n.URL(lab.ClusterTarget)))
	}
	_, err = lab.QemuIO(b.ctx, others[1].URL(lab.ClusterTarget), "write -P 0x5a 8M 64k")
	labtest.Check(b.t, err)
	b.run("qemu-io", "-f", "raw", "-t", "none", "-c", "read -P 0x5a 8M 64k", b.pathOn(coordinator, "disk.img"))
	b.run("qemu-io", "-f", "raw", "-t", "none", "-c", "write -P 0x3c 9M 1M", "-c", "discard 12M 1M", b.pathOn(coordinator, "disk.img"))
	_, err = lab.QemuIO(b.ctx, others[0].URL(lab.ClusterTarget), "read -P 0x3c 9M 1M", "read -P 0 12M 1M")
	labtest.Check(b.t, err)
}

// sameHoles looks for the range that sameData has discarded, by GET LBA STATUS and SEEK_HOLE. A node
// that hides holes makes every copy of a thin disk read all of it.
func (b *testCluster) sameHoles() {
	b.t.Helper()
	for _, n := range b.Nodes {
		for _, image := range []string{n.URL(lab.ClusterTarget), b.pathOn(n, "disk.img")} {
			var runs []struct {
				Start, Length int64
				Data          bool
			}
			out := b.run("qemu-img", "map", "-f", "raw", "--output=json", "--start-offset=11M", "--max-length=3M", image)
			labtest.Check(b.t, json.Unmarshal([]byte(out), &runs))
			if len(runs) != 3 || !runs[0].Data || runs[1].Data || runs[1].Start != 12*mib || runs[1].Length != mib {
				b.t.Errorf("node %s, %s: %+v", n.Name, image, runs)
			}
		}
	}
}

func (b *testCluster) sameNames(coordinator *lab.ClusterNode, others []*lab.ClusterNode) {
	b.t.Helper()
	one, two := others[0], others[1]
	for round := range 3 {
		name := fmt.Sprintf("new-%d", round)
		labtest.Check(b.t, os.WriteFile(b.pathOn(one, name), nil, 0o600))
		b.expectSize(two, name, 0)
		labtest.Check(b.t, unix.Truncate(b.pathOn(two, name), 4*mib))
		b.expectSize(one, name, 4*mib)
		b.expectSize(coordinator, name, 4*mib)
		labtest.Check(b.t, unix.Rename(b.pathOn(coordinator, name), b.pathOn(coordinator, name+".img")))
		b.expectSize(one, name, -1)
		b.expectSize(two, name+".img", 4*mib)
		labtest.Check(b.t, unix.Truncate(b.pathOn(one, name+".img"), mib))
		b.expectSize(two, name+".img", mib)
		labtest.Check(b.t, unix.Unlink(b.pathOn(two, name+".img")))
		b.expectSize(one, name+".img", -1)
		b.expectListing(coordinator, "disk.img")
	}
}

// sameFolders creates, changes and moves folders on one node. The others must see that at their
// next call.
func (b *testCluster) sameFolders(coordinator *lab.ClusterNode, others []*lab.ClusterNode) {
	b.t.Helper()
	one, two := others[0], others[1]
	for _, n := range b.Nodes {
		labtest.Check(b.t, os.Mkdir(b.pathOn(n, "dir"), 0o750))
		labtest.Check(b.t, unix.Chown(b.pathOn(one, "dir"), 1234, 2345))
		labtest.Check(b.t, unix.Setxattr(b.pathOn(two, "dir"), "user.by", []byte(n.Name), unix.XATTR_CREATE))
		labtest.Check(b.t, os.Symlink("x.img", b.pathOn(coordinator, "dir/link")))
		labtest.Check(b.t, os.WriteFile(b.pathOn(two, "dir/x.img"), make([]byte, 4096), 0o640))
		labtest.Check(b.t, unix.Rename(b.pathOn(n, "dir"), b.pathOn(n, "moved")))
		for _, at := range b.Nodes {
			var st unix.Stat_t
			labtest.Check(b.t, unix.Stat(b.pathOn(at, "moved"), &st))
			value := make([]byte, 64)
			size, err := unix.Getxattr(b.pathOn(at, "moved"), "user.by", value)
			if err != nil || string(value[:size]) != n.Name || st.Mode != unix.S_IFDIR|0o750 || st.Uid != 1234 || st.Gid != 2345 {
				b.t.Errorf("node %s: %q %v %+v", at.Name, value[:max(0, size)], err, st)
			}
			b.expectSize(at, "moved/link", 4096)
			b.expectSize(at, "dir", -1)
		}
		labtest.Check(b.t, unix.Unlink(b.pathOn(one, "moved/x.img")))
		labtest.Check(b.t, unix.Unlink(b.pathOn(two, "moved/link")))
		labtest.Check(b.t, unix.Rmdir(b.pathOn(coordinator, "moved")))
		b.expectListing(one, "disk.img")
	}
}

// expectSize checks a file's size without waiting; -1 means that it must not exist.
func (b *testCluster) expectSize(n *lab.ClusterNode, path string, want int64) {
	b.t.Helper()
	got := int64(-1)
	info, err := os.Stat(b.pathOn(n, path))
	if err == nil {
		got = info.Size()
	} else if !errors.Is(err, os.ErrNotExist) {
		b.t.Error(err)
	}
	if got != want {
		b.t.Errorf("node %s: %s has size %d, want %d", n.Name, path, got, want)
	}
}

func (b *testCluster) expectListing(n *lab.ClusterNode, want ...string) {
	b.t.Helper()
	entries, err := os.ReadDir(b.pathOn(n, ""))
	labtest.Check(b.t, err)
	var got []string
	for _, e := range entries {
		got = append(got, e.Name())
	}
	if !slices.Equal(got, want) {
		b.t.Errorf("node %s lists %v, want %v", n.Name, got, want)
	}
}

// checkBusyFiles checks that files that are exported or open elsewhere are protected.
func (b *testCluster) checkBusyFiles(others []*lab.ClusterNode) {
	b.t.Helper()
	one, two := others[0], others[1]
	for name, err := range map[string]error{
		"delete": unix.Unlink(b.pathOn(one, "disk.img")), "rename": unix.Rename(b.pathOn(one, "disk.img"), b.pathOn(one, "x")),
		"shrink": unix.Truncate(b.pathOn(one, "disk.img"), mib),
	} {
		if !errors.Is(err, unix.EBUSY) {
			b.t.Errorf("%s what a LUN maps: %v", name, err)
		}
	}
	labtest.Check(b.t, os.WriteFile(b.pathOn(one, "open"), make([]byte, mib), 0o600))
	f, err := os.Open(b.pathOn(one, "open"))
	labtest.Check(b.t, err)
	for name, err := range map[string]error{"delete": unix.Unlink(b.pathOn(two, "open")), "shrink": unix.Truncate(b.pathOn(two, "open"), 512)} {
		if !errors.Is(err, unix.EBUSY) {
			b.t.Errorf("%s what another node has open: %v", name, err)
		}
	}
	labtest.Check(b.t, f.Close())
	labtest.Check(b.t, unix.Unlink(b.pathOn(two, "open")))
}

// diskImages creates, fills and checks images with QEMU's tools, including qcow2.
func (b *testCluster) diskImages(others []*lab.ClusterNode) {
	b.t.Helper()
	one, two := others[0], others[1]
	b.run("qemu-img", "create", "-q", "-f", "raw", b.pathOn(one, "made.raw"), "16M")
	b.run("qemu-io", "-f", "raw", "-t", "none", "-c", "write -P 7 1M 2M", "-c", "flush", b.pathOn(one, "made.raw"))
	b.run("qemu-io", "-f", "raw", "-t", "none", "-c", "read -P 7 1M 2M", "-c", "read -P 0 4M 1M", b.pathOn(two, "made.raw"))
	source := b.lab.Path("source.raw")
	b.run("qemu-img", "convert", "-f", "raw", "-O", "raw", "-t", "none", source, b.pathOn(one, "copy.raw"))
	b.run("qemu-img", "compare", "-f", "raw", "-F", "raw", "-T", "none", source, b.pathOn(two, "copy.raw"))
	labtest.Check(b.t, unix.Unlink(b.pathOn(two, "made.raw")))
	labtest.Check(b.t, unix.Unlink(b.pathOn(two, "copy.raw")))
}

// smallFiles tests files that do not end on a sector: a log that all nodes append to, and a new
// qcow2.
func (b *testCluster) smallFiles(others []*lab.ClusterNode) {
	b.t.Helper()
	one, two := others[0], others[1]
	const lines = 60
	want, began := "", time.Now()
	for i := range lines {
		line := strings.Repeat("x", i) + fmt.Sprint(i)
		b.run("sh", "-c", `echo "$0" >>"$1"`, line, b.pathOn(b.Nodes[i%len(b.Nodes)], "log.txt"))
		want += line + "\n"
	}
	b.t.Logf("a shell appends a line in %v", time.Since(began)/lines)
	b.run("cp", b.pathOn(one, "log.txt"), b.pathOn(two, "copy.txt"))
	b.run("qemu-img", "create", "-q", "-f", "qcow2", b.pathOn(one, "new.qcow2"), "1G")
	b.run("qemu-io", "-f", "qcow2", "-c", "write -P 7 100k 70k", b.pathOn(two, "new.qcow2"))
	for _, n := range b.Nodes {
		for _, name := range []string{"log.txt", "copy.txt"} {
			if got, err := os.ReadFile(b.pathOn(n, name)); err != nil || string(got) != want {
				b.t.Errorf("node %s: %s has %d bytes, not %d: %v", n.Name, name, len(got), len(want), err)
			}
		}
		b.run("qemu-img", "check", "-q", b.pathOn(n, "new.qcow2"))
		b.run("qemu-io", "-f", "qcow2", "-c", "read -P 7 100k 70k", b.pathOn(n, "new.qcow2"))
	}
	for _, name := range []string{"log.txt", "copy.txt", "new.qcow2"} {
		labtest.Check(b.t, unix.Unlink(b.pathOn(one, name)))
	}
}

// TestCoordinatorKilled kills the coordinator while fio verifies. No I/O may fail or be lost.
func TestCoordinatorKilled(t *testing.T) {
	b := newTestCluster(t)
	coordinator, others := b.roles()
	var jobs []*exec.Cmd
	var outputs []*strings.Builder
	for i, n := range others {
		cmd := exec.CommandContext(b.ctx, "fio", "--name=verify", "--filename="+b.pathOn(n, fmt.Sprintf("fio-%d.img", i)), "--size=32m",
			"--rw=randwrite", "--bsrange=4k-64k", "--ioengine=libaio", "--iodepth=16", "--direct=1", "--verify=crc32c", "--verify_fatal=1",
			"--end_fsync=1", "--loops=4", "--rate=24m", "--fallocate=none", "--verify_state_save=0", fmt.Sprintf("--randseed=%d", i+1))
		out := &strings.Builder{}
		cmd.Stdout, cmd.Stderr = out, out
		labtest.Check(t, cmd.Start())
		jobs, outputs = append(jobs, cmd), append(outputs, out)
	}
	time.Sleep(2 * time.Second) // fio writes
	coordinator.Kill()
	next := func() error {
		now, err := others[0].API.Volumes(b.ctx)
		if err == nil && (len(now) == 0 || now[0].Coordinator == coordinator.Name || now[0].Coordinator == "") {
			err = errors.New("no other coordinator yet")
		}
		return err
	}
	labtest.Check(t, lab.Poll(30*time.Second, next))
	for i, cmd := range jobs {
		if err := cmd.Wait(); err != nil {
			t.Errorf("fio at node %s: %v\n%s", others[i].Name, err, outputs[i])
		}
	}
	labtest.Check(t, coordinator.Restart(b.ctx)) // and its mount
	for i, n := range others {
		name := fmt.Sprintf("fio-%d.img", i)
		b.run("cmp", b.pathOn(n, name), b.pathOn(coordinator, name))
	}
	b.ejectAndCheck()
}
