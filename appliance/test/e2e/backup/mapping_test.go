package backup

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// wantIO runs commands of qemu-io. They must succeed, or with a failure print that text.
func (n *singleNode) wantIO(url, failure string, commands ...string) {
	n.t.Helper()
	out, err := lab.QemuIO(n.ctx, url, commands...)
	out += fmt.Sprint(err)
	if failure == "" && (err != nil || strings.Contains(out, "failed")) || !strings.Contains(out, failure) {
		n.t.Fatalf("%q: want %q, got %s", commands, failure, out)
	}
}

func (n *singleNode) wantMappingWarning(text string) {
	n.t.Helper()
	if all := ctlJSON[[]api.BackupMapping](n, "backup", "mappings"); !strings.Contains(fmt.Sprint(all), text) {
		n.t.Errorf("no warning has %q: %+v", text, all)
	}
}

// overlays counts the overlays that lunard has open.
func (n *singleNode) overlays() (count int) {
	links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", n.PID()))
	for _, link := range links {
		if file, _ := os.Readlink(link); strings.Contains(file, "/overlay-") && strings.HasSuffix(file, "(deleted)") {
			count++
		}
	}
	return count
}

func TestOverlayOfAMappedPoint(t *testing.T) {
	n, dir := newSingleNode(t, 16*mib), t.TempDir()
	n.write("write -P 1 0 8M")
	n.run(dir)
	want, command := n.export("V/disk.img"), "backup map V/disk.img --from "+dir
	n.refused(command+" --allow nobody", "not an initiator name, a host or a host group")
	n.script("host create kvm --initiator " + readerName)
	n.refused(command+" --allow kvm --overlay-size 17GiB", "from 1MiB to 16GiB")
	n.refused(command+" --allow kvm --overlay-size 1GiB --read-only", "has no overlay")

	m := ctlJSON[api.BackupMapping](n, strings.Fields(command+" --allow kvm --overlay-size 1MiB --no-chap")...)
	url := n.Export(m.Target, 0).URLs[0]
	n.wantIO(url, "", "write -P 2 512 1k", "write -P 3 12M 512k", "write -z 1M 64k")
	n.wantIO(url, "No space left", "write -P 4 4M 512k")
	n.wantIO(url, "", "write -P 5 12M 4k", "read -P 1 0 512", "read -P 2 512 1k", "read -P 0 1M 64k",
		"read -P 1 4M 512k", "read -P 5 12M 4k", "read -P 3 12292k 508k")
	n.wantMappingWarning("the overlay of 1MiB is full")
	n.checkRestore(want, "V/disk.img", dir)

	_, other := n.mapBackup(dir)
	n.compare(want, other)
	n.wantIO(other, "", "write -P 6 0 4k")
	n.script("backup unmap --force " + m.ID)
	if got := n.overlays(); got != 1 {
		t.Errorf("%d overlays are open", got)
	}

	// A host must lose the disk with its writes, and never see the disk without them.
	n.Kill()
	labtest.Check(t, n.Start(n.ctx))
	n.wantIO(other, "Target not found", "read 0 4k")
}

// These scripts make an ext4 whose file has its new content only in the journal, and read that file from a LUN before
// and after a replay.
const (
	makeJournaled = `cd $0; mkdir tree; echo old >tree/file; echo new >block; truncate -s 4k block
mkfs.ext4 -q -b 4096 -d tree disk 16M
printf 'jo\njw -b %d block\njc\n' $(debugfs -R 'bmap file 0' disk) | debugfs -w disk
qemu-img convert -n -f raw disk $1`
	readJournaled = `cd $0; touch lun; nbdfuse -P ready lun [ qemu-nbd -f raw $1 ] &
trap 'umount lun; wait' EXIT; timeout 60 sh -c 'until [ -s ready ]; do sleep 0.1; done'
before=$(debugfs -R 'cat file' lun); e2fsck -p -E journal_only lun
echo "file: $before $(debugfs -R 'cat file' lun)"`
)

func TestJournalReplaysOnAMappedPoint(t *testing.T) {
	if !long {
		t.Skip("needs FUSE: make suite NAME=backup")
	}
	n, dir, work := newSingleNode(t, 16*mib), t.TempDir(), t.TempDir()
	runTool(n.ctx, t, "bash", "-ec", makeJournaled, work, n.url)
	n.run(dir)
	_, url := n.mapBackup(dir)
	if out := runTool(n.ctx, t, "bash", "-ec", readJournaled, work, url); !strings.Contains(out, "file: old new") {
		t.Error(out)
	}
	n.checkRestore(work+"/disk", "V/disk.img", dir)
}

func TestMappedPointWithDamage(t *testing.T) {
	n, dir := newSingleNode(t, 16*mib), t.TempDir()
	n.write("write -P 1 0 2M", "write -P 2 1M 4k")
	file := filepath.Join(dir, n.run(dir).Point.Images[0].File)
	data, err := os.ReadFile(file)
	labtest.Check(t, err)
	data[bytes.Index(data, bytes.Repeat([]byte{2}, 4096))+100]++
	labtest.Check(t, os.WriteFile(file, data, 0o600))

	m, url := n.mapBackup(dir)
	n.wantIO(url, "Input/output error", "read 1M 4k")
	n.wantIO(url, "", "read -P 1 0 1M", "read -P 1 1028k 1020k", "read -P 0 2M 14M")
	n.wantMappingWarning("wrong checksum")
	n.script("backup unmap --force " + m.ID)

	labtest.Check(t, os.Remove(strings.TrimSuffix(file, ".qcow2")+".sums"))
	n.refused("backup map V/disk.img --allow "+readerName+" --from "+dir, "no part of this copy can be verified")
	if next := ctlJSON[api.BackupRun](n, "backup", "run", "V", "--to", dir); !next.Point.Images[0].Full {
		t.Errorf("the next backup builds on the damaged file: %+v", next)
	}
}

// The server is a real one, so that ranges, lost connections and stalls are real too.
func TestMappedPointThroughRclone(t *testing.T) {
	c := newRemoteCase(t)
	c.setVariables(passwordLine)
	labtest.Check(t, os.WriteFile(c.lab.Path("random"), labtest.RandomBytes(24<<20), 0o600))
	c.write("write -s " + c.lab.Path("random") + " 0 24M")
	c.run(c.dir, "--env-file", c.envFile, "--encrypt")
	c.write("write -P 2 5M 4k", "write -P 3 30M 1M")
	c.run(c.dir, "--env-file", c.envFile, "--compress")
	want := c.export("V/disk.img")
	server, address := c.serve("webdav")
	c.setVariables(passwordLine + "RCLONE_CONFIG_FAR_TYPE=webdav\nRCLONE_CONFIG_FAR_URL=http://" + address + "\n")

	_, url := c.mapBackup("rclone:far:", "--env-file", c.envFile)
	labtest.Check(t, syscall.Kill(server.PID(), syscall.SIGSTOP))
	began := time.Now()
	c.wantIO(url, "Input/output error", "read 20M 4k")
	if took := time.Since(began); took > 40*time.Second {
		t.Errorf("a read from a silent server took %v", took)
	}
	labtest.Check(t, syscall.Kill(server.PID(), syscall.SIGCONT))
	labtest.Check(t, lab.Poll(time.Minute, func() error { return lab.Equal(c.ctx, want, url) }))
	if marks, _ := filepath.Glob(c.dir + "/*/*.damaged*"); len(marks) > 0 {
		t.Errorf("an outage counts as damage: %q", marks)
	}
}
