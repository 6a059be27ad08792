# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Activates and deactivates a storage's disks on this host.
package PVE::Storage::Custom::Lunar::Host;

use v5.36;

use List::Util qw(any);

use PVE::Storage::Custom::Lunar::Client;
use PVE::Storage::Custom::Lunar::Guests;
use PVE::Storage::Custom::Lunar::Multipath;
use PVE::Storage::Custom::Lunar::OtherHosts;
use PVE::Storage::Custom::Lunar::Portals;
use PVE::Storage::Custom::Lunar::Sessions;
use PVE::Storage::Custom::Lunar::State;

use constant {
    CLOSE_SECONDS => 2, # udev opens a device after its last writer
    LOGOUT_SECONDS => 5, # QEMU closes a saved state's disk after Proxmox has deactivated it
};

# Takes
#   disks      a Disks object
#   name       this node's name in Proxmox
#   state_dir  the folder of its State, and shared_dir that which all nodes see
#   multipath  whether disks come by the host's initiator instead of QEMU's
#   online     for each node of the cluster, whether it is online; undef without a quorum
# and optionally
#   in_task    whether this process is a task, which needs what it activates until it ends
#   subnets    the option lunar-subnets
#   secrets    a Secrets object, for CHAP
#   guests     a Guests object
#   initiator  the default is open-iscsi's name
sub new($class, %fields) {
    $fields{state} = PVE::Storage::Custom::Lunar::State->new(@fields{qw(state_dir shared_dir)});
    $fields{portals} = PVE::Storage::Custom::Lunar::Portals->new($fields{subnets});
    $fields{guests} //= PVE::Storage::Custom::Lunar::Guests->new;
    $fields{others} = PVE::Storage::Custom::Lunar::OtherHosts->new(%fields);
    return bless {%fields}, $class;
}

sub initiator($self) { $self->{initiator} //= PVE::Storage::Custom::Lunar::Sessions::initiator_name() }
sub device($self, $file) { $self->{state}->device($file) }

# Returns a file's Multipath, if the kernel's initiator may have logged in.
sub multipath_of($self, $file) {
    my @identity = $self->{state}->identity($file) or return undef;
    return PVE::Storage::Custom::Lunar::Multipath->new(@identity);
}

sub _is_me($self, $host) {
    return $host->{initiator} eq $self->initiator && ($host->{name} // $self->{name}) eq $self->{name};
}

sub is_listed($self, $attachment) { any { $self->_is_me($_) } $attachment->{hosts}->@* }

# Whether an attachment proves that a device's paths will not return. That of another target does
# not, which is what a changed lunar-volume yields; nor does this host's having been renamed.
sub proves_detach($self, $attachment, $target) {
    return $attachment->{target} eq $target
        && !any { $_->{initiator} eq $self->initiator || ($_->{name} // '') eq $self->{name} }
        $attachment->{hosts}->@*;
}

# Returns QEMU's options for a file, which need not be active or exist yet.
sub blockdev($self, $file) {
    return { driver => 'host_device', filename => $self->device($file) } if $self->{multipath};
    my $attachment = $self->{disks}->attachment($file);
    return {
        driver => 'iscsi',
        transport => 'tcp',
        portal => $self->{portals}->best($attachment),
        target => $attachment->{target},
        lun => int($attachment->{lun}),
        'initiator-name' => $self->initiator,
    };
}

sub path($self, $file) {
    my $options = $self->blockdev($file);
    return $options->{filename} // 'iscsi://' . join('/', $options->@{qw(portal target lun)});
}

# Returns the CHAP credentials of a target, or those that it gets with its first host, or undef.
sub credentials($self, $attachment) {
    my $secrets = $self->{secrets} or return undef;
    return $secrets->chap_of($attachment->{chapUser}) if $attachment->{hosts}->@*;
    return $self->{multipath} ? $secrets->chap_by_default : $secrets->chosen_chap;
}

sub activate($self, $file, $multipath = $self->{multipath}) {
    my ($disks, $state) = $self->@{qw(disks state)};
    my $lock = $state->wait_for_lock($file);
    my $before = $disks->attachment($file);
    $self->{portals}->selected($before);
    # The sessions of an earlier activation would reconnect to what may be another disk now.
    $self->is_listed($before) || $self->_disconnect($file, $before, LOGOUT_SECONDS)
        or die "'$file' was detached by another node, but a program on this one has it open\n";
    $before = $disks->attachment($file) if $self->{others}->dismiss($file, $self->initiator, $before->{hosts}->@*);

    my %host = (initiator => $self->initiator, name => $self->{name});
    my $chap = $self->credentials($before);
    $host{chap} = $chap if $chap;
    $state->note_use($file, $self->{in_task});
    $state->mark_active($file);
    my $attachment = $disks->attach($file, \%host);
    $self->_connect($file, $attachment) if $multipath;
}

sub _connect($self, $file, $attachment) {
    my ($state, @portals) = ($self->{state}, $self->{portals}->selected($attachment));
    $state->mark_active($file, $attachment->@{qw(target naa)}) if !$self->multipath_of($file);
    my @answering = $self->{portals}->answering(@portals) or die "no portal answers: @portals\n";
    my ($chap, $linked) = (scalar($self->credentials($attachment)), -l $state->device($file));
    $state->link_device($file, $self->multipath_of($file)->log_in($chap, $linked, @answering));
}

# Returns false if the device stays open. Queued I/O fails only if $attachment proves a detach.
sub _disconnect($self, $file, $attachment, $seconds) {
    my $multipath = $self->multipath_of($file) or return 1;
    $multipath->log_out($attachment && $self->proves_detach($attachment, $multipath->target), $seconds) or return 0;
    $self->{state}->mark_logged_out($file);
    return 1;
}

# Makes a file's device, if it has one here, show the image's size.
sub resized($self, $file, $bytes) {
    my $lock = $self->{state}->wait_for_lock($file);
    my $multipath = $self->multipath_of($file) or return;
    $multipath->resize($bytes) if $self->is_listed($self->{disks}->attachment($file));
}

# Returns false if a program on this host uses the file. The sweep finishes what is left: then, while
# another task needs the file, and if this dies for want of Lunar's API.
sub deactivate($self, $file) {
    my ($disks, $state) = $self->@{qw(disks state)};
    my $lock = $state->wait_for_lock($file);
    if ($state->is_active($file)) {
        $state->give_up($file);
        return 1 if $state->other_tasks($file);
        $self->_disconnect($file, undef, CLOSE_SECONDS);
    }
    PVE::Storage::Custom::Lunar::Client::fail('its API does not answer') if $disks->in_outage;
    return $self->end_activation($file, $disks->attachment($file, brief => 1), LOGOUT_SECONDS);
}

# Returns false if the file is still in use after $seconds. The caller holds its lock.
sub end_activation($self, $file, $attachment, $seconds) {
    my $listed = $self->is_listed($attachment);
    $self->_disconnect($file, $attachment, $seconds) or return 0;
    return 0 if $listed && !$self->{disks}->detach_idle($file, $self->initiator, $seconds);
    $self->{state}->forget($file);
    return 1;
}

# Detaches all hosts from a file, or dies if one may be using it.
sub release($self, $file) {
    my $lock = $self->{state}->wait_for_lock($file);
    $self->end_activation($file, $self->{disks}->attachment($file), LOGOUT_SECONDS)
        or die "'$file' is in use on this node\n";
    undef $lock;
    $self->{others}->release($file);
}

sub release_with_snapshots($self, $file) {
    $self->release($file);
    $self->release($_) for grep { /^\Q$file\E\@/ } sort keys $self->{disks}->attachments->%*;
}

1;
