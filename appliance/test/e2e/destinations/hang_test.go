package destinations

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/backupserver"
	"lunar/internal/eventually"
)

// promptly is far below the timeouts of a backup and of the NFS client, and leaves room for a busy machine.
const promptly = 40 * time.Second

// hangBackup starts a backup, and stops the server in the middle of the image's file.
func (r *rig) hangBackup(n *lab.ClusterNode, s *backupserver.Server, flags string) <-chan error {
	result := r.startSlowBackup(n, s, flags)
	s.Hang()
	return result
}

// startSlowBackup returns while the backup is writing the image's file.
func (r *rig) startSlowBackup(n *lab.ClusterNode, s *backupserver.Server, flags string) <-chan error {
	result := make(chan error, 1)
	begun := time.Now()
	go func() { result <- n.Script(r.ctx, "backup run Volume1 --to dest:nas --bandwidth 1MiB "+flags) }()
	eventually.True(r.t, "a partial file", func() bool {
		if len(result) > 0 {
			r.t.Fatalf("the backup has ended early: %v", <-result)
		}
		parts, _ := filepath.Glob(s.Dir + "/*/*.qcow2.part")
		return slices.ContainsFunc(parts, func(path string) bool {
			info, err := os.Stat(path)
			return err == nil && info.Size() > 1<<20 && info.ModTime().After(begun)
		})
	})
	return result
}

// stopWithin does not try SIGKILL, which would not end a process that waits for a share.
func (r *rig) stopWithin(n *lab.ClusterNode, limit time.Duration) {
	begun := time.Now()
	n.Signal(syscall.SIGTERM)
	select {
	case <-n.Exited():
		r.t.Logf("lunard stopped in %v", time.Since(begun))
	case <-time.After(limit):
		waiting := r.shell(n, "ps -eLo comm,stat,wchan:40 | grep lunar; tail -3 /proc/mounts; dmesg | tail")
		n.Host.PowerOff()
		r.t.Fatalf("lunard has not stopped within %v:\n%s", limit, waiting)
	}
}

// resumeAndCheck checks that the interrupted backup has added no point, and that the next backup is correct.
func (r *rig) resumeAndCheck(n *lab.ClusterNode, s *backupserver.Server, before lab.TwinFile) {
	s.Resume()
	r.awaitNoMounts(n)
	r.restore(n, "nas", before)
	r.ctl(n, "backup run Volume1 --to dest:nas")
	r.restore(n, "nas", r.twin)
}

// firstBackup returns the content of the point that it writes, and then changes most of the image.
func (r *rig) firstBackup(n *lab.ClusterNode) lab.TwinFile {
	r.write(n, 1)
	r.ctl(n, "backup run Volume1 --to dest:nas")
	before, err := r.twin.Copy(r.ctx, "before")
	r.check(err)
	r.write(n, 15)
	return before
}

func TestNFSServerHangs(t *testing.T) {
	r := newRig(t, 3)
	s := backupserver.StartNFS(t, r.host+":2049")
	n, err := r.Coordinator(r.ctx)
	r.check(err)
	other := r.Others(n)[0]
	r.check(r.add(n, "nas", s.Spec(r.host)))
	before := r.firstBackup(n)
	backup := r.hangBackup(n, s, "")
	r.wantFailure(n.Script(r.ctx, "backup destination test nas"), "has not answered the mount request")
	r.wantFailure(other.Script(r.ctx, "backup destination remove nas"), "in use on node "+n.Name)

	soon, cancel := context.WithTimeout(r.ctx, promptly)
	defer cancel()
	_, err = n.API.Status(soon)
	r.check(err)
	r.check(r.twin.Do(soon, n.URL(lab.ClusterTarget), "write -P 7 0 64k", "read -P 7 0 64k"))
	r.check(n.Script(soon, "backup destination list", "backup points --from rclone:/mnt")) // lunard starts a program

	r.stopWithin(n, promptly)
	r.wantFailure(<-backup, "")
	r.write(other, 1) // another node has taken the volume over
	r.check(r.add(other, "files", backupserver.StartSMB(t, r.host+":445").Spec(r.host)))
	r.check(n.StartServing(r.ctx, lab.ClusterTarget))
	r.ctl(n, "backup points --from dest:files") // added while the node was down
	r.resumeAndCheck(n, s, before)
}

func TestHangingShareTimesOut(t *testing.T) {
	for name, start := range map[string]func(testing.TB, string) *backupserver.Server{
		"nfs": backupserver.StartNFS, "smb": backupserver.StartSMB,
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, 1)
			n, s := r.Nodes[0], start(t, r.host+":4000")
			r.check(r.add(n, "nas", s.Spec(r.host)))
			before := r.firstBackup(n)
			r.wantFailure(<-r.hangBackup(n, s, "--timeout 10s"), "destination dest:nas has made no progress for 10s")
			// A forced unmount does not abort SMB requests. They time out within lunard.service's TimeoutStopSec.
			r.stopWithin(n, map[string]time.Duration{"nfs": promptly, "smb": 100 * time.Second}[name])
			r.check(n.StartServing(r.ctx, lab.ClusterTarget))
			r.resumeAndCheck(n, s, before)
			if name == "smb" {
				r.expectLingeringSuperblock(n)
			}
		})
	}
}

// expectLingeringSuperblock checks that the hung mount's session outlasts the sessions of the later mounts.
func (r *rig) expectLingeringSuperblock(n *lab.ClusterNode) {
	r.awaitNoMounts(n)
	const check = "grep -x 'CIFS Session: 1' /proc/fs/cifs/Stats"
	r.shell(n, "until "+check+"; do ((SECONDS < 30)); sleep 1; done; sleep 5; "+check)
	if log := r.shell(n, "dmesg"); strings.Contains(log, "still in use") {
		r.t.Errorf("a superblock was freed beneath an open file:\n%s", log)
	}
}
