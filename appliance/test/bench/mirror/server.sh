# The only job of a server in QEMU. Arguments: lunard, its configuration, the address, and the disk's size in MiB.
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
modprobe -a virtio_net configfs dummy
ip link set eth0 address "02:02:00:00:00:0${3##*.}" up
ip address add "$3/24" dev eth0
mkdir -p /run/lock /var/lib/drbd

modprobe null_blk nr_devices=0
mount -t configfs none /sys/kernel/config
mkdir /sys/kernel/config/nullb/nullb0
cd /sys/kernel/config/nullb/nullb0
echo "$4" >size
echo 1 | tee memory_backed discard power >/dev/null
cd /

socat TCP-LISTEN:7002,fork,reuseaddr UNIX:/run/lunard.sock 2>/dev/null &
# The gate process's system calls are counted from the greeting until the caller sends a line.
cat >/run/count <<'END'
perf stat -x, -e raw_syscalls:sys_enter -p "$(pgrep -f 'lunard gates$')" -- sh -c 'echo; read -r _' 2>&1
END
socat -t 60 TCP-LISTEN:7003,fork,reuseaddr 'EXEC:sh /run/count' &
"$1" --config "$2"
