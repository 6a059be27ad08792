# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Which of the cluster's guests have a disk. Its name does not tell: a guest may borrow another's
# disk, and some drivers name theirs after a guest that does not exist.
package PVE::Storage::Custom::Lunar::Guests;

use v5.36;

use List::Util qw(any max);

use PVE::Storage::Custom::Lunar::Disks;
use PVE::Storage::Custom::Lunar::System qw(attribute matching read_file);

use constant MAX_READINGS => 10;

sub new($class, %folders) { bless { nodes => '/etc/pve/nodes', pids => '/run/qemu-server', %folders }, $class }

my sub names($config, $name) { $config =~ /^[^#\n]*:\Q$name\E(?:,|[ \t]*$)/m }
my sub vmid_in($name) { (PVE::Storage::Custom::Lunar::Disks::parse_name($name))[1] }

# Returns the configurations by path. A guest that moves meanwhile is not missed.
sub _configs($self, $vmid = '*') {
    my $list = sub { matching("$self->{nodes}/*/{qemu-server,lxc}/$vmid.conf") };
    for (1 .. MAX_READINGS) {
        my %configs = map { $_ => read_file($_) } $list->();
        return \%configs if join(' ', sort keys %configs) eq join(' ', sort { $a cmp $b } $list->());
    }
    die "the list of guests keeps changing; try again\n";
}

# Returns for a disk
#   users      the nodes on which a guest's configuration names it
#   homes      those, and the node of the guest after which it is named
#   migrating  whether such a guest is on its way to another node
sub places($self, $name) {
    my ($configs, $owner) = ($self->_configs, vmid_in($name));
    my %places = (users => {}, homes => {});
    for my $path (keys %$configs) {
        my ($node, $vmid) = $path =~ m{/([^/]+)/[^/]+/(\d+)\.conf\z} or next;
        my $uses = names($configs->{$path}, $name);
        next if !$uses && $vmid ne $owner;
        $places{homes}{$node} = 1;
        $places{users}{$node} = 1 if $uses;
        $places{migrating} ||= $configs->{$path} =~ /^lock:\s*migrate\b/m;
    }
    return \%places;
}

# Returns when Proxmox last began a snapshot of that name which includes the volume and is complete, or undef.
sub snaptime($self, $volid, $snapshot) {
    my @sections = map { split(/^(?=\[)/m) } values $self->_configs->%*;
    my $has_volume = qr/^[\w-]+:\s*(?:\S*[,=])?\Q$volid\E(?:,|[ \t]*$)/m;
    return max(map { /^snaptime:\s*(\d+)/m }
        grep { /\A\[\Q$snapshot\E\]/ && /$has_volume/ && !/^snapstate:\s*prepare/m } @sections);
}

sub _pid($self, $vmid) {
    my ($pid) = attribute("$self->{pids}/$vmid.pid") =~ /^(\d+)/ or return undef;
    return -e "/proc/$pid" ? $pid : undef;
}

# Whether a virtual machine that has the disk runs on this node, or is migrating here.
sub runs_with($self, $name) {
    my @running = grep { $self->_pid($_) } map { m{/(\d+)\.pid\z} } matching("$self->{pids}/*.pid");
    return 1 if any { $_ eq vmid_in($name) } @running;
    return any { names($_, $name) } map { values $self->_configs($_)->%* } @running;
}

# Whether a virtual machine has a block device open.
sub has_open($self, $vmid, $device) {
    my ($pid, $number) = ($self->_pid($vmid), (stat($device))[6]);
    return $pid && any { -b && (stat(_))[6] == $number } matching("/proc/$pid/fd/*");
}

1;
