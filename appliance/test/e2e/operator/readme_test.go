package operator

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/test/guest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/readme"
)

const initiator = "iqn.1993-08.org.debian:01:host1"

// readerLab is a network on which a new user starts nodes.
type readerLab struct {
	ctx     context.Context
	lab     *lab.Lab
	network *lab.Network
}

func (r readerLab) startNode(t *testing.T, number byte) *readme.Shell {
	t.Helper()
	name := fmt.Sprint("n", number)
	disk, err := r.lab.Loop(name+"-disk", diskSize)
	check(t, err)
	node := readme.NewShell(r.ctx, t, r.lab, name, disk.Path)
	_, err = node.Host.Join(r.ctx, r.network, number)
	check(t, err)
	node.Values["192.0.2.10"] = r.network.Address(1).String()
	node.Run(readme.Commands(t, "install.md", "Run without the package")...)
	return node
}

// firstNode starts a node that exports an image to one initiator, with CHAP.
func firstNode(t *testing.T, limit time.Duration) (*readme.Shell, readerLab) {
	t.Helper()
	ctx, l := labtest.Open(t, limit, "mkfs.xfs", "qemu-system-x86_64", "iscsi-ls")
	network, err := l.Network(ctx)
	check(t, err)
	r := readerLab{ctx, l, network}
	node := r.startNode(t, 1)
	if out := node.Run(readme.Commands(t, readme.Front, "Export a disk")...); !strings.Contains(out, "Lun:0") {
		t.Fatalf("the initiator sees no LUN: %s", out)
	}
	const inquire = "iscsi-inq iscsi://192.0.2.10/" + iqn + "/0 -i "
	node.Run(inquire+initiator, "if "+inquire+"iqn.2026-01.example:stranger; then false; fi")
	node.Run(readme.Commands(t, "connect.md", "Restrict access")...)
	return node, r
}

func TestReadmeNode(t *testing.T) {
	node, _ := firstNode(t, testLimit)
	node.Run(readme.Commands(t, "connect.md", "QEMU")...)
	node.Run(readme.Commands(t, "snapshots.md", "Take a snapshot")...)
	node.Run("lunarctl image clone Volume1/vm1.img@monday Volume1/vm1-copy.img",
		"lunarctl backup begin Volume1 --snapshot wednesday --since monday", "lunarctl backup end Volume1",
		"lunarctl volume repair Volume1 --trim")
	node.SignalSupervised(syscall.SIGKILL)
	node.Await("lunarctl target show " + iqn + " | grep -i 'vm1.img.*online'")
}

func TestReadmeCluster(t *testing.T) {
	first, r := firstNode(t, testLimit)
	first.Run("lunarctl target delete "+iqn+" --force", "lunarctl volume eject Volume1") // not shared
	second := r.startNode(t, 2)
	blocks := readme.Blocks(t, "cluster.md", "Create a cluster")
	first.Run(blocks[0].Commands...) // repeating it must do no harm
	second.Values["TOKEN"] = first.Run(blocks[0].Commands...)
	second.Run(blocks[1].Commands...)
	first.Await("lunarctl network list | grep -w Up; lunarctl cluster validate >&2")
	if out := first.Run(readme.Commands(t, "cluster.md", "Networks")...); !strings.Contains(out, "n2") {
		t.Errorf("no heartbeats of n2: %s", out)
	}
	first.Run("lunarctl log --follow")
}

// startLinuxHost starts a node and a virtual machine, and returns a function that runs commands in the machine.
func startLinuxHost(t *testing.T) (*readme.Shell, func(lines ...string)) {
	cache := os.Getenv("LUNAR_GUEST_CACHE")
	if cache == "" {
		t.Skip("needs LUNAR_GUEST_CACHE: make suite NAME=readme")
	}
	node, r := firstNode(t, 30*time.Minute)
	node.Values["sdX"] = "sda"
	image, err := guest.BuildImage(r.ctx, cache, os.Stderr)
	check(t, err)
	host, err := guest.StartMachine(r.ctx, r.lab, guest.MachineOptions{Drives: []guest.Drive{{File: image.Disk, Snapshot: true}}, Direct: &image})
	check(t, err)
	t.Cleanup(func() { host.Close() })
	run := func(lines ...string) {
		t.Helper()
		script := node.Fill(strings.Join(lines, "\n"))
		status, out, err := host.Run(r.ctx, testLimit, "(set -e\n"+script+"\n)")
		if t.Log(out); status != 0 {
			err = errors.Join(err, fmt.Errorf("%s: exit status %d", script, status))
		}
		check(t, err)
	}
	run("echo InitiatorName="+initiator+" >/etc/iscsi/initiatorname.iscsi", "until ip route add 192.0.2.10 via 10.0.2.2; do sleep 1; done")
	return node, run
}

// TestReadmeLinuxInstructions runs the commands that Lunar prints for a host with mutual CHAP.
func TestReadmeLinuxInstructions(t *testing.T) {
	node, run := startLinuxHost(t)
	node.Run("lunarctl host create h --initiator "+initiator, "lunarctl host map h Volume1/vm1.img --share",
		"lunarctl host chap h --user h <secret.txt", "echo of-the-target | lunarctl host chap h --user t --mutual")
	script := node.Run("lunarctl host instructions h --portal 192.0.2.10")
	run(strings.ReplaceAll(script, "MUTUAL-SECRET", "of-the-target"))
	run("until multipath -ll | grep prio=50; do sleep 1; done")
}

// TestReadmeLinux logs in with open-iscsi in a virtual machine, and then gives the LUN's number to
// another image. The host's old device must not write to that image.
func TestReadmeLinux(t *testing.T) {
	node, run := startLinuxHost(t)
	const write = "dd if=/dev/urandom of=/dev/sda bs=4k count=1 oflag=direct conv=nocreat"
	run(readme.Commands(t, "connect.md", "Linux")...)
	run("until test -b /dev/sda; do sleep 1; done; udevadm settle", write)
	run("cat >/etc/multipath.conf <<END", readme.Fenced(t, "connect.md", "conf")[0], "END",
		"modprobe dm-multipath; multipath -a /dev/sda; multipath -d -v2 /dev/sda | grep prio=50")
	node.Run("lunarctl image create Volume1/new --size 8M", "lunarctl target unmap "+iqn+" 0 --force; sleep 10",
		"lunarctl target map "+iqn+" Volume1/new --lun 0 --reuse; sleep 10")
	run("if " + write + "; then false; fi")
	run(readme.Commands(t, "connect.md", "Reuse a LUN number")...)
	run("iscsiadm -m session --rescan", "until grep -x 16384 /sys/block/sd?/size; do sleep 1; done")
	node.Run("lunarctl image export Volume1/new - | cmp -n 8M - /dev/zero")
}
