package mirror

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

// filesMount is where the nodes of TestHelperProcesses show the volumes as files.
const filesMount = "/run/ClusterStorage"

// stoppedGatesBar adds the time for which lunard waits for a silent gate process.
const stoppedGatesBar = lostServerBar + 10*time.Second

// TestHelperProcesses harms the gate process and the guard, on servers that also use md, nbd and device-mapper for
// something else.
func TestHelperProcesses(t *testing.T) {
	skipUnlessLong(t)
	c := twoServers()
	c.Extra = fmt.Sprintf("\n[namespace]\nmount = %q\n", filesMount)
	s := newTestCluster(t, c, 30*time.Minute)
	before := map[*lab.ClusterNode]string{}
	for _, n := range s.Nodes {
		s.shell(n, createForeignDevices)
		before[n] = s.shell(n, describeForeignDevices)
	}
	s.serve()
	s.run(
		step{"kill-gates-secondary", func(s *testCluster) { s.signalOtherGates(syscall.SIGKILL) }},
		step{"stop-gates-secondary", func(s *testCluster) { s.signalOtherGates(syscall.SIGSTOP) }},
		step{"kill-gates-primary", func(s *testCluster) { s.signalOwnGates(syscall.SIGKILL, lostServerBar) }},
		step{"stop-gates-primary", func(s *testCluster) { s.signalOwnGates(syscall.SIGSTOP, stoppedGatesBar) }},
		step{"kill-gates-of-last-copy", (*testCluster).killGatesOfLastCopy},
		step{"new-guard", (*testCluster).killWithNewGuard},
		step{"no-guard", (*testCluster).killWithGuard},
		step{"memory", (*testCluster).writeWithoutMemory})
	s.ejectAndCheck()
	for _, n := range s.Nodes {
		s.Await("the removal of the mirror's devices", func() error {
			if after := s.shell(n, describeForeignDevices); after != before[n] {
				return fmt.Errorf("%s had\n%s\nand now has\n%s", n.Name, before[n], after)
			}
			return nil
		})
		s.shell(n, useForeignDevices)
	}
}

// shell runs a script on a node, and returns its output. A script that hangs ends the test.
func (s *testCluster) shell(n *lab.ClusterNode, script string, args ...string) string {
	s.T.Helper()
	ctx, cancel := context.WithTimeout(s.Ctx, 2*waitLimit)
	defer cancel()
	out, err := n.Host.Shell(ctx, script, args...)
	if err != nil {
		s.Fatalf("%v\n%s", err, out)
	}
	return out
}

// createForeignDevices stacks a device-mapper device on an array of an nbd device and a loop device. The module nbd
// gets parameters that change its numbering.
const createForeignDevices = `modprobe nbd nbds_max=2 max_part=15
modprobe -a raid1 loop dm_mod
truncate -s 8M /run/foreign-a /run/foreign-b
qemu-nbd --fork -f raw -k /run/foreign.sock -c /dev/nbd0 /run/foreign-a >/run/log 2>&1 || { cat /run/log; exit 1; }
until [ $(cat /sys/block/nbd0/size) != 0 ]; do sleep 0.1; done
loop=$(losetup -f --show /run/foreign-b)
mdadm --create /dev/md0 -q -R -l 1 -n 2 -e 1.2 --bitmap=none --assume-clean /dev/nbd0 $loop
dmsetup create foreign --noudevsync --table '0 2048 linear /dev/md0 0'
head -c 1M /dev/urandom | dd of=/dev/dm-0 bs=1M iflag=fullblock oflag=direct status=none`

// describeForeignDevices prints the settings that they share with mirrors, their state, and all devices of their kinds.
const describeForeignDevices = `grep -s . /proc/sys/dev/raid/* /sys/module/{md_mod,nbd}/parameters/* || true
grep . /sys/block/md0/md/{degraded,safe_mode_delay,sync_speed_m*,dev-*/state} /sys/block/nbd0/{pid,size}
dmsetup table
ls /sys/block | grep -E '^(md|nbd|dm-)'
dd if=/dev/dm-0 bs=1M iflag=direct status=none | sha256sum`

const useForeignDevices = `dd if=/dev/zero of=/dev/dm-0 bs=1M count=1 oflag=direct status=none
[ $(cat /sys/block/md0/md/degraded) = 0 ]`

// signalOtherGates harms the process that serves the other copy. That costs neither node its lunard or its session.
func (s *testCluster) signalOtherGates(signal syscall.Signal) {
	primary, secondary := s.roles()
	recoveries := s.kernelCount(primary, resyncing)
	s.survive(fmt.Sprintf("the other copy's gate process is %v", signal), lostServerBar, s.Nodes, func() {
		s.Check(secondary.SignalGates(signal))
	})
	s.Await("the return of the copy", func() error {
		if s.kernelCount(primary, resyncing) == recoveries {
			return fmt.Errorf("%s has not resynced it", primary.Name)
		}
		return nil
	})
}

// signalOwnGates harms the coordinator's gate process. Its held I/O can be failed only after lunard's end.
func (s *testCluster) signalOwnGates(signal syscall.Signal, bar time.Duration) {
	primary, _ := s.roles()
	s.Harmed[primary] = true
	s.survive(fmt.Sprintf("the coordinator's gate process is %v", signal), bar, s.Others(primary), func() {
		s.Check(primary.SignalGates(signal))
	})
}

// killGatesOfLastCopy leaves no successor that could ask the guard to end lunard.
func (s *testCluster) killGatesOfLastCopy() {
	primary, secondary := s.roles()
	s.Check(secondary.CutMirrorLink(s.Ctx))
	s.awaitStruckOut(primary, secondary)
	s.Harmed[primary] = true
	s.awaitExit(primary, func() { s.Check(primary.SignalGates(syscall.SIGKILL)) })
	s.StartNodes(primary)
	s.checkCurrentDisks(primary)
	s.Check(secondary.RestoreMirrorLink(s.Ctx))
}

// awaitExit holds the time from a fault until the exit of the node's lunard against the bar.
func (s *testCluster) awaitExit(n *lab.ClusterNode, fault func()) {
	s.T.Helper()
	fault()
	began := time.Now()
	s.AwaitClosed("the exit of lunard on "+n.Name, n.Exited())
	s.Logf("lunard has exited after %v", since(began))
	bars.PromiseWithMargin(s.T, "the exit of lunard", since(began), lostServerBar, busyMargin)
}

// blockDaemon stops the gate process $1, and returns when a thread of lunard waits for a leg, where no signal can end
// it. It leaves lunard stopped, so that it replaces no child. $2 is a new folder on the volume.
const blockDaemon = `lunard=$(awk '/^PPid/ { print $2 }' /proc/$1/status)
children=$(cat /proc/$lunard/task/*/children)
kill -STOP $1
mkdir $2 >/dev/null 2>&1 &
until grep -qs '^State:.D' /proc/$lunard/task/*/status && sleep 0.2 && grep -qs '^State:.D' /proc/$lunard/task/*/status
do sleep 0.05; done
kill -STOP $lunard
`

func (s *testCluster) killBlockedDaemon(n *lab.ClusterNode, folder, victims string) {
	s.T.Helper()
	gates, err := n.GatePID()
	s.Check(err)
	s.Harmed[n] = true
	s.shell(n, blockDaemon+"kill -KILL "+victims, strconv.Itoa(gates), filesMount+"/"+lab.ClusterVolume+"/"+folder)
}

// killWithNewGuard shows that a guard which has replaced another can tear down the legs from before its start.
func (s *testCluster) killWithNewGuard() {
	const ready = "a new guard process is monitoring"
	primary, _ := s.roles()
	guards := strings.Count(primary.Log(), ready)
	s.Check(primary.KillGuard())
	s.Await("the new guard", func() error {
		if strings.Count(primary.Log(), ready) == guards {
			return fmt.Errorf("%s has not logged %q", primary.Name, ready)
		}
		return nil
	})
	s.awaitExit(primary, func() { s.killBlockedDaemon(primary, "new-guard", "$lunard") })
	s.checkCurrentDisks(s.Others(primary)[0])
}

// killWithGuard does what `systemctl kill -s KILL lunard` does. The old lunard then keeps its state directory until the
// new one has disconnected its legs.
func (s *testCluster) killWithGuard() {
	primary, secondary := s.roles()
	s.killBlockedDaemon(primary, "no-guard", "$children $lunard")
	s.checkCurrentDisks(secondary)
	if labtest.HasExited(primary) {
		s.T.Error("lunard has exited, although its legs are connected")
	}
	s.StartNodes(primary)
}

// writeThroughCache writes more to the file $1 than the free memory holds, and reads it back. Files of the volume have no
// page cache, so it goes through a loop device, as a container's disk does. The ballast in /dev/shm cannot be paged out.
//
// The kernel lowers its limit on dirty pages only slowly, so the script makes it apply the default limit to the memory
// that is left. Otherwise dirty pages could take all of that, which no server in user space survives.
const writeThroughCache = `size=24M spare=64
counter() { awk -v name=$2 '$1 == name { print $2 }' /proc/$1; }
data() { seq -w 1 99999999 | head -c $size; }
truncate -s $size $1
loop=$(losetup -f --show $1)
mount -o remount,size=100% /dev/shm
fallocate -l $(($(counter meminfo MemAvailable:) / 1024 - spare))M /dev/shm/ballast
ratio=$(cat /proc/sys/vm/dirty_ratio)
for r in $((ratio + 1)) $ratio; do echo $r >/proc/sys/vm/dirty_ratio; done
scanned=$(counter vmstat pgscan_kswapd)
data | dd of=$loop bs=1M iflag=fullblock conv=fsync status=none
[ $(counter vmstat pgscan_kswapd) -gt $scanned ] || { echo memory was not exhausted; exit 1; }
losetup -d $loop
data | head -c 16M | dd of=$1 bs=1M iflag=fullblock conv=notrunc,fsync status=none
rm /dev/shm/ballast
dd if=$1 bs=1M status=none | cmp - <(data)
rm $1`

// writeWithoutMemory makes the coordinator reclaim dirty pages, which only its gate process can write.
func (s *testCluster) writeWithoutMemory() {
	primary, _ := s.roles()
	began := time.Now()
	s.shell(primary, writeThroughCache, filesMount+"/"+lab.ClusterVolume+"/cached.img")
	s.Logf("the writes took %v", since(began))
	s.checkCurrentDisks(primary)
}
