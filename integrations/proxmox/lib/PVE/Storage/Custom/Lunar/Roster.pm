# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Which Proxmox nodes have the plugin. One that lacks it drops the storages of this type from
# storage.cfg whenever it writes that file. So each node leaves a note in its folder of /etc/pve,
# with its initiator name, and each storage a copy of its settings beside its token.
package PVE::Storage::Custom::Lunar::Roster;

use v5.36;

use PVE::Storage::Custom::Lunar::System qw(matching read_file replace_file);

use constant NOTE => 'lunar-proxmox';

sub new($class, $root = '/etc/pve') { bless { root => $root }, $class }

sub _copy($self, $storeid) { "$self->{root}/priv/storage/$storeid.lunar" }

my sub update($path, $text) { replace_file($path, $text, 0640) if read_file($path) ne $text }

sub note_node($self, $node, $initiator) { update("$self->{root}/nodes/$node/" . NOTE, "$initiator\n") }

# Keeps a storage's section of storage.cfg.
sub note_storage($self, $storeid) {
    my ($section) = read_file("$self->{root}/storage.cfg") =~ /^(lunar: \Q$storeid\E\n(?:[ \t].*\n)*)/m or return;
    update($self->_copy($storeid), "\n$section");
}

sub forget_storage($self, $storeid) { unlink($self->_copy($storeid)) }

# The folder of a node that has left the cluster stays.
sub _nodes($self) {
    my @members = read_file("$self->{root}/corosync.conf") =~ /\bnode\s*\{[^}]*?^\s*name:\s*(\S+)/gm;
    return @members ? @members : map { s{.*/}{}r } matching("$self->{root}/nodes/*");
}

sub problems($self) {
    my (@problems, %node_of);
    for my $node (sort { $a cmp $b } $self->_nodes) {
        my ($initiator) = split(' ', read_file("$self->{root}/nodes/$node/" . NOTE));
        if (!$initiator) {
            push @problems, "node $node may lack the plugin, and would then delete Lunar's storages with any "
                . "change of a storage; install it there and run 'lunar-proxmox setup'";
        } elsif (($node_of{$initiator} //= $node) ne $node) {
            push @problems, "nodes $node_of{$initiator} and $node have the same initiator name; change one in "
                . '/etc/iscsi/initiatorname.iscsi';
        }
    }
    my $config = read_file("$self->{root}/storage.cfg");
    for my $copy (matching($self->_copy('*'))) {
        my ($storeid) = $copy =~ m{([^/]+)\.lunar\z};
        next if $config =~ /^\w+:\s*\Q$storeid\E\s*$/m;
        push @problems, "storage '$storeid' has vanished from storage.cfg; its disks are unharmed, and this "
            . "brings it back: cat $copy >>$self->{root}/storage.cfg";
    }
    return @problems;
}

1;
