# The first process of a kernel. $agent is the agent's program and $tick its argument; the script's
# arguments are folders to share.
set -eu
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
mount -n -t tmpfs changes /run
cd /run
mkdir host upper work root
mount -n -t hostfs -o ro host host
insmod "$modules/$release/kernel/fs/overlayfs/overlay.ko"
mount -n -t overlay -o lowerdir=host,upperdir=upper,workdir=work root root
cd root
mkdir -p .shm .old lib/modules
mount -n --bind dev/shm .shm
mount -n -t devtmpfs dev dev
mkdir dev/shm dev/pts
mount -n -t tmpfs shm dev/shm
pivot_root . .old
cd /
mount -n -t proc proc /proc
mount -n -t sysfs sys /sys
mount -n -t devpts -o ptmxmode=0666 devpts /dev/pts
mount -n -t tmpfs -o mode=755 run /run
mount -n --bind "$modules" /lib/modules
ln -s /proc/self/fd /dev/fd
# The caller's programs and folders may lie in this machine's /dev/shm.
find /.shm -mindepth 1 -maxdepth 1 -exec ln -s -t /dev/shm {} +
for folder; do
	mount -n -t hostfs -o "$folder" shared "$folder"
done
modprobe -a ipv6 virtio_blk
ip -batch - <<END
link set lo up
netns add agent
link set vec0 netns agent
END
ip -n agent -batch - <<END
address add $address dev vec0
link set vec0 up
END
# Go's runtime takes naps of 20 µs and reads the clock after each, which is a slow system call here. Timers
# that may be a millisecond late halve the processor time of a node at rest.
echo 1000000 >/proc/self/timerslack_ns
# A real-time thread has no such slack, and each of those naps takes more processor time than it leaves. So
# that the guard cannot keep the one processor for a second, it gets half of each 20 ms at most.
mount -n -m -t cgroup -o cpu cpu /run/cpu
echo 10000 >/run/cpu/cpu.rt_runtime_us
echo 20000 >/run/cpu/cpu.rt_period_us
# The agent copies this kernel's time of day into the vDSO, so it cannot be set later.
[ "$ahead" = 0 ] || { grep -q 'User Mode Linux' /proc/cpuinfo && date -s "$ahead seconds"; }
# While the shell waits, it reaps orphans.
LUNAR_KERNEL_AGENT=$tick "$agent"
