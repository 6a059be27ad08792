#!/bin/bash
# SPDX-License-Identifier: AGPL-3.0-or-later
#
# node.sh LAB SOCKET [preload]: makes the sandbox in which it runs a Proxmox node, from the checkouts in
# LUNAR_PVE and the package in LAB, and then runs agent.pl. LAB/pve becomes /etc/pve. See also preload.pl.
set -euo pipefail
[ -e /run/sandbox ] || { echo 'node.sh changes /etc and /usr: run it in sandbox.sh' >&2; exit 1; }
lab=$1 socket=$2 preload=${3-} here=$(dirname "$0") name=$(hostname) lib=/run/perl
dpkg-deb --fsys-tarfile "$lab"/lunar-proxmox_*.deb | tar -x --no-overwrite-dir -C /
mkdir -p /etc/pve /var/lib/vz /var/log/pve/tasks/{{0..9},{A..F}} /run/{bin,qemu-server} \
	"$lab/pve/"{priv,"nodes/$name/"{qemu-server,lxc}}
mount --bind "$lab/pve" /etc/pve
ln -s "/etc/pve/nodes/$name" /run/pve-local
echo "$lab" >"/etc/pve/ca.$name"
mv "/etc/pve/ca.$name" /etc/pve/pve-root-ca.pem
[ -L /etc/pve/local ] || ln -s /run/pve-local /etc/pve/local

mkdir -p $lib/PVE/{Cluster,RS/{SDN/WireGuard,Firewall,ResourceScheduling}} $lib/Proxmox/RS
(cd "$LUNAR_PVE/pve-cluster/src" && awk -f PVE/Cluster/IPCConst.pm.awk pmxcfs/cfs-ipc-ops.h) >$lib/PVE/Cluster/IPCConst.pm
# Empty stand-ins for the modules in Rust and for the binding to Ceph. A call to one fails.
for module in PVE/RADOS PVE/RS/{TFA,Notify,NVML,OCI,SDN,Firewall/SDN,ResourceScheduling/{Static,Dynamic}} \
	PVE/RS/SDN/{Fabrics,PrefixLists,RouteMaps,WireGuard/PrivateKeys} Proxmox/RS/{CalendarEvent,Notify}; do
	echo "package ${module//\//::}; sub stand_in {} 1;" >$lib/$module.pm
done

mv /usr/bin/qemu-img /usr/bin/qemu-img.debian
cp "$here/standins/qemu-img" /usr/bin/
printf '#!/bin/sh\necho UTC\n' >/usr/bin/timedatectl # no systemd runs
chmod +x /usr/bin/timedatectl
ln -s OVMF /usr/share/pve-edk2-firmware

perl=(perl)
for folder in "$here/standins" $lib "$LUNAR_PVE"/*/src "$LUNAR_PVE/pve-manager"; do perl+=("-I$folder"); done
wrap() {
	printf '#!/bin/bash\nexec %s "$@"\n' "$(printf '%q ' "${@:2}")" >"/run/bin/$1"
}
if [ "$preload" ]; then
	for command in pvesm qm pct; do wrap $command perl "$here/preload.pl" $command; done
else
	wrap pvesm "${perl[@]}" "$LUNAR_PVE/pve-storage/src/bin/pvesm"
	wrap qm "${perl[@]}" "$LUNAR_PVE/qemu-server/src/bin/qm"
fi
wrap pve-perl "${perl[@]}"
wrap vzdump-disks "${perl[@]}" "$here/vzdump-disks.pl"
chmod +x /run/bin/*
exec "${perl[@]}" -T "$here/agent.pl" "$socket" "$preload"
