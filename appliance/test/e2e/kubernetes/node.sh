#!/bin/bash
# node.sh PROGRAMS ADDRESS FIRST LAST SUBNET IMAGES: prepares a kernel of the lab for containerd and kubelet.
# Its pods get the addresses FIRST to LAST beside its own ADDRESS. IMAGES is its copy of containerd.ext4.
set -euo pipefail
programs=$1 card=$(ip -o address show to "$2" | awk '{ print $2 }')
grep -q 'User Mode Linux' /proc/cpuinfo || { echo 'node.sh changes the settings of a kernel of the lab' >&2 && exit 1; }

# The cpu controller can be in only one version of cgroups.
umount /run/cpu
mount -t cgroup2 cgroup2 /sys/fs/cgroup
until grep -qw cpu /sys/fs/cgroup/cgroup.controllers; do sleep 0.2; done
mkdir -p /var/tmp/kubelet /var/lib/{kubelet,containerd}
mount --bind /var/{tmp,lib}/kubelet
mount -o loop,noatime "$6" /var/lib/containerd
mount --make-rshared /

# kubelet wants to know the processor's speed, which user-mode Linux does not tell.
{ cat /proc/cpuinfo && printf 'cpu MHz\t\t: 2000.000\n'; } >/run/cpuinfo
mount --bind /run/cpuinfo /proc/cpuinfo
rm -f /etc/machine-id /etc/resolv.conf
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
touch /etc/resolv.conf

ln -sf "$programs"/node/usr/bin/* /usr/bin/
ln -sf "$programs"/node/usr/lib/*-linux-gnu/* /usr/lib/
mkdir -p /etc/containerd /etc/cni/net.d /etc/kubernetes
cat >/etc/cni/net.d/lab.conflist <<END
{"cniVersion": "1.0.0", "name": "lab", "plugins": [{"type": "macvlan", "master": "$card",
  "ipam": {"type": "host-local", "ranges": [[{"rangeStart": "$3", "rangeEnd": "$4", "subnet": "$5"}]]}}]}
END
cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "docker.io/library/busybox:1.36"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
  options = {BinaryName = "crun"} # it starts much faster than runc here
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "$programs/node/usr/lib/cni"
END
cat >/etc/kubernetes/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupsPerQOS: false # the kernel has no cpuset
enforceNodeAllocatable: []
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
runtimeRequestTimeout: 10m
END
