#!/bin/sh
# network-machine.sh ROOT SOURCE PROGRAMS STATE: boots the Debian in ROOT with the appliance's units from SOURCE.
# It runs in user-mode Linux, which discards all changes except those in STATE.
set -eu
root=$1 units=$2/systemd programs=$3 state=$4
grep -q 'User Mode Linux' /proc/cpuinfo
modprobe bonding max_bonds=0
modprobe -a 8021q veth

# The ports p1 and p2 lead to a switch with LACP and VLAN 20.
ip -batch - <<END
netns add switch
link add p1 type veth peer name s1 netns switch
link add p2 type veth peer name s2 netns switch
END
ip -n switch -batch - <<END
link add channel type bond mode 802.3ad miimon 100 lacp_rate fast
link set s1 master channel
link set s2 master channel
link set channel up mtu 9000
link add link channel name tagged up type vlan id 20
address add 198.51.100.1/24 dev tagged
END

cd "$root"
system=usr/lib/systemd/system
cp "$units"/lunar*.* "$units/appliance/lunar-configure.service" $system
install -D -m 644 "$units/appliance/machine.conf" $system/lunar-machine.service.d/lunar-appliance.conf
install -D -m 644 "$units/appliance/networkd.conf" usr/lib/systemd/networkd.conf.d/lunar.conf
mkdir -p etc/lunar var/lib/lunar-appliance $system/systemd-timesyncd.service.d
printf '[Unit]\nConditionVirtualization=\n' >$system/systemd-timesyncd.service.d/container.conf
printf '[Unit]\nWants=lunar-configure.service systemd-networkd.service dbus.service\n' >$system/test.target
printf '[node]\nname = "n1"\n[web]\naddress = "[::]:9443"\n[namespace]\nmount = ""\n' >etc/lunar/lunard.toml
touch usr/bin/lunarctl usr/sbin/lunard
mkdir -p "$state/settings" "$state/units"

: >etc/machine-id
export root programs state container=lunar
exec unshare --mount --pid --fork sh -ec '
	mount --bind "$root" "$root"
	cd "$root"
	mount --bind "$programs/lunarctl" usr/bin/lunarctl
	mount --bind "$programs/lunard" usr/sbin/lunard
	mount --bind "$state/settings" var/lib/lunar-appliance
	mount --bind "$state/units" etc/systemd/system
	mount --rbind /dev dev
	mount -t proc proc proc
	mount -t sysfs -o ro sys sys
	mount -t cgroup2 cgroup sys/fs/cgroup
	pivot_root . mnt
	umount -l /mnt
	mount --make-rshared /
	exec /lib/systemd/systemd --unit=test.target'
