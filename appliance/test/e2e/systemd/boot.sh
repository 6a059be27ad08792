# Makes the Debian in $1 the system of a lab kernel, with the folder $2 as /deb. Unlike a container, it gets the
# kernel's devices and modules, and a writable /sys. Run it as the first process of new PID and mount namespaces.
root=$1 packages=$2
grep -q 'User Mode Linux' /proc/cpuinfo || { echo 'this is no kernel of the lab' >&2 && exit 1; }
mount --bind "$root" "$root"
cd "$root"
mkdir -p deb lib/modules var/lib/lunar .old /var/tmp/state
mount --bind "$packages" deb
mount --bind /lib/modules lib/modules
mount --bind /var/tmp/state var/lib/lunar
mount -t devtmpfs dev dev
mount -t proc proc proc
mount -t sysfs sys sys
hostname >etc/hostname
# These would only take the one processor.
for unit in getty.target systemd-udev-trigger.service; do
	ln -s /dev/null "etc/systemd/system/$unit"
done
pivot_root . .old
umount --lazy /.old
exec /lib/systemd/systemd --unit=multi-user.target
