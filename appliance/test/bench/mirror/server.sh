# The only job of a server in QEMU. Arguments: lunard, its configuration, the address, and the disk's size in MiB.
unset LD_PRELOAD
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
modprobe -a virtio_net loop dummy
ip link set eth0 address "02:02:00:00:00:0${3##*.}" up
ip address add "$3/24" dev eth0
mkdir -p /run/lock /var/lib/drbd

# A loop device zeroes itself, which shortens the first resync. 0.8 refuses a cache.
mkdir /run/disk
mount -t tmpfs none /run/disk
truncate -s "$4M" "/run/disk/$3"
losetup /dev/loop0 "/run/disk/$3"
echo 'write through' >/sys/block/loop0/queue/write_cache

socat TCP-LISTEN:7002,fork,reuseaddr UNIX:/run/lunard.sock 2>/dev/null &
# The gate process's system calls are counted from the greeting until the caller sends a line.
cat >/run/count <<'END'
perf stat -x, -e raw_syscalls:sys_enter -p "$(pgrep -f 'lunard gates$')" -- sh -c 'echo; read -r _' 2>&1
END
socat -t 60 TCP-LISTEN:7003,fork,reuseaddr 'EXEC:sh /run/count' &
# QEMU emulates the instructions for AES-GCM slowly. Without them, TLS uses ChaCha20, which is no faster there.
GODEBUG=cpu.aes=off,cpu.pclmulqdq=off "$1" --config "$2"
