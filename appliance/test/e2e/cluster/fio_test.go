package cluster

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const (
	fioTime  = 8 * time.Second // longer than the faults of TestFioVerify take on an idle machine
	fioShare = 48 * mib        // of the image, for each node's fio
	// fioJobs are processes with one request each: QEMU 7.2's FUSE export fails fio's verification
	// of a plain file when a process has several.
	fioJobs = 4
)

// TestFioVerify runs fio with verification through every node, using QEMU's initiator, while the
// volume moves, a path is cut and the coordinator is killed. Half of the range starts as a hole.
// fio must see no error.
func TestFioVerify(t *testing.T) {
	skipInCI(t)
	b := newTestCluster(t, 3)
	if _, err := os.Stat("/dev/fuse"); err != nil {
		t.Skipf("this machine has no FUSE: %v", err)
	}
	until := time.Now().Add(fioTime)
	var all sync.WaitGroup
	for i, n := range b.Nodes {
		file := b.exportAsFile(n)
		all.Go(func() { b.fio(file, n.Name, int64(i)*fioShare, until) })
	}
	labtest.Check(t, b.Move(b.ctx, b.Nodes[1]))
	victim := b.Nodes[2]
	labtest.Check(t, victim.CutPath())
	labtest.Check(t, victim.AwaitState(b.ctx, api.Redirected, 5*time.Second))
	labtest.Check(t, victim.RestorePath())
	labtest.Check(t, victim.AwaitState(b.ctx, api.Direct, 5*time.Second))
	dead, err := b.Coordinator(b.ctx)
	labtest.Check(t, err)
	dead.Kill()
	next := b.awaitSuccessor(dead)
	labtest.Check(t, dead.Restart(b.ctx))
	t.Logf("moved to %s, path of %s cut and fixed, %s killed, %s took over", b.Nodes[1].Name, victim.Name, dead.Name, next.Name)
	all.Wait()
	for _, p := range b.exports {
		labtest.Check(t, p.Stop())
	}
	b.ejectAndCheck()
}

// exportAsFile exposes the LUN at a node's portal as a FUSE file.
func (b *testCluster) exportAsFile(n *lab.ClusterNode) string {
	b.t.Helper()
	file := b.lab.Path("fuse-" + n.Name)
	labtest.Check(b.t, os.WriteFile(file, nil, 0o600))
	host, port, err := net.SplitHostPort(n.Portal())
	labtest.Check(b.t, err)
	p, err := b.lab.Start("qemu-storage-daemon",
		"--blockdev", fmt.Sprintf("driver=raw,node-name=lun,file.driver=iscsi,file.transport=tcp,file.lun=0,file.target=%s,file.portal=%s:%s,cache.direct=on",
			lab.ClusterTarget, host, port),
		"--export", "type=fuse,id=fuse,node-name=lun,writable=on,mountpoint="+file)
	labtest.Check(b.t, err)
	b.exports = append(b.exports, p)
	labtest.Check(b.t, lab.Poll(20*time.Second, func() error {
		info, err := os.Stat(file)
		if err == nil && info.Size() != imageSize {
			err = fmt.Errorf("%s has %d bytes, it is not the LUN yet", file, info.Size())
		}
		return err
	}))
	return file
}

// fio writes and verifies its range repeatedly, with new data each time, until the deadline.
func (b *testCluster) fio(file, name string, offset int64, until time.Time) {
	for round := 1; round == 1 || time.Now().Before(until); round++ {
		cmd := exec.CommandContext(b.ctx, "fio", "--name="+name, "--filename="+file, "--rw=randrw", "--bsrange=4k-64k",
			fmt.Sprintf("--offset=%d", offset), fmt.Sprintf("--size=%d", fioShare/fioJobs),
			fmt.Sprintf("--offset_increment=%d", fioShare/fioJobs),
			fmt.Sprintf("--numjobs=%d", fioJobs), "--ioengine=psync", "--direct=1",
			"--verify=crc32c", "--do_verify=1", "--verify_fatal=1", "--end_fsync=1", fmt.Sprintf("--randseed=%d", round),
			"--verify_state_save=0", "--output-format=terse", "--group_reporting")
		if out, err := cmd.CombinedOutput(); err != nil {
			b.t.Errorf("fio through %s, round %d: %v\n%s", name, round, err, strings.TrimSpace(string(out)))
			return
		}
	}
}
