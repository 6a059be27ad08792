# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Decides when this host takes a disk away from the others. Guest configurations, not sessions,
# decide which hosts may write to a disk.
#
# Except during a migration, a guest's node detaches every node where no guest's configuration names
# the disk, so that stale writes from an isolated node fail. A node discards queued writes only when
# the API confirms its detach.
package PVE::Storage::Custom::Lunar::OtherHosts;

use v5.36;

use List::Util qw(uniq);

use PVE::Storage::Custom::Lunar::Disks;

use constant LOGOUT_SECONDS => 5;

# Takes disks, guests, name, multipath and online, as Host does, and its State.
sub new($class, %fields) { bless {%fields}, $class }

# Detaches those of @hosts that must not write once a file is activated here, and returns whether
# it has tried any. A former host may have writes queued, and Lunar may not yet know that its
# sessions are dead, so neither its being online nor a session keeps it.
sub dismiss($self, $file, $own_initiator, @hosts) {
    my ($disks, $online, $state) = $self->@{qw(disks online state)};
    my ($name, $writable) = PVE::Storage::Custom::Lunar::Disks::name_of($file);
    my %listed = map { $_->{initiator} => 1 } @hosts;
    @hosts = $online ? grep { $_->{name} && $_->{initiator} ne $own_initiator } @hosts : ();
    my $places = @hosts && $writable && $self->{guests}->places($name);
    my $mine = $places && $places->{homes}{ $self->{name} } && !$places->{migrating};
    my %former = map { $_->{initiator} => 1 } grep { $mine && !$places->{users}{ $_->{name} } } @hosts;

    # After a detach that failed, a host is no longer listed but may still have sessions.
    my @dismissed = uniq(sort(keys %former), grep { $online && !$listed{$_} } $state->dismissed($file));
    if (@dismissed) {
        $state->note_dismissed($file, @dismissed);
        $disks->detach($file, $_) for @dismissed;
        $state->note_dismissed($file);
    }

    # Otherwise a node that is offline but has a session may only have lost its cluster network.
    my @offline = grep { !$former{ $_->{initiator} } && !$online->{ $_->{name} } } @hosts;
    $disks->detach_idle($file, $_->{initiator}, 0) for @offline;
    return @dismissed || @offline;
}

# The kernel stays logged in to an unused disk, and Proxmox does not deactivate the disks of a
# stopped guest that migrates. So its session shows no use if the disk's guests are known to be
# elsewhere. An alias marks a host on which a released version has chosen QEMU's initiator.
sub _session_is_stale($self, $host, $places) {
    my $online = ($self->{online} // {})->{ $host->{name} // '' } // return 0;
    return 1 if !$online;
    return 0 if !$self->{multipath} || $host->{alias} || $places->{migrating};
    return $places->{homes}->%* && !$places->{homes}{ $host->{name} };
}

# Detaches all hosts from a file, or dies if one may be using it.
sub release($self, $file) {
    my $disks = $self->{disks};
    my @hosts = $disks->attachment($file)->{hosts}->@* or return;
    my $places = $self->{guests}->places((PVE::Storage::Custom::Lunar::Disks::name_of($file))[0]);
    my @stale;
    for my $host (@hosts) {
        if ($self->_session_is_stale($host, $places)) {
            push @stale, $host->{initiator};
        } elsif (!$disks->detach_idle($file, $host->{initiator}, LOGOUT_SECONDS)) {
            my $node = $host->{name} // $host->{initiator};
            die "'$file' is in use on node $node; stop its guest, and try again on that node\n";
        }
    }
    $disks->detach($file, $_) for @stale;
}

1;
