# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Stands in for pmxcfs, Proxmox's cluster file system. /etc/pve is a plain folder that the nodes
# share. A node is a folder in /etc/pve/nodes, and is offline if that has a file "offline".
package PVE::IPCC;

use v5.36;

use JSON qw(encode_json);

use PVE::Cluster::IPCConst;

my sub nodes() {
    return { map { (s{.*/}{}r, { online => -e "$_/offline" ? 0 : 1 }) } glob('/etc/pve/nodes/*') };
}

my sub guests() {
    my @files = glob('/etc/pve/nodes/*/{qemu-server,lxc}/*.conf');
    return { map { m{nodes/(.+)/(qemu|lxc)[^/]*/(\d+)}; ("$3", { node => "$1", type => "$2" }) } @files };
}

# The answers carry no versions, so PVE::Cluster caches nothing.
sub ipcc_send_rec($operation, $data = undef) {
    my $answer = '';
    if ($operation == CFS_IPC_GET_CONFIG) {
        open(my $fh, '<', '/etc/pve/' . unpack('Z*', $data)) or return undef;
        local $/;
        $answer = <$fh>;
    }
    $answer = encode_json({ starttime => 1 }) if $operation == CFS_IPC_GET_FS_VERSION;
    $answer = encode_json({ nodelist => nodes() }) if $operation == CFS_IPC_GET_CLUSTER_INFO;
    $answer = encode_json({ ids => guests() }) if $operation == CFS_IPC_GET_GUEST_LIST;
    $! = 0;
    return $answer;
}

1;
