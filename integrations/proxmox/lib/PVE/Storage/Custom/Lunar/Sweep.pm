# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Brings this host's activations up to date, a few at each of Proxmox's requests for the status. It
# never attaches, for that could let a former host of a disk back in.
package PVE::Storage::Custom::Lunar::Sweep;

use v5.36;

use List::Util qw(shuffle uniq);

use PVE::Storage::Custom::Lunar::Disks;
use PVE::Storage::Custom::Lunar::Multipath;
use PVE::Storage::Custom::Lunar::Sessions;
use PVE::Storage::Custom::Lunar::System qw(now);

use constant SWEEP_SECONDS => 2; # after which no further disk is begun

# Ends what is left after this host has rebooted or another has detached it, and what nobody uses.
my sub end_unused($host, $file) {
    my ($state, $attachment) = ($host->{state}, $host->{disks}->attachment($file));
    return $host->end_activation($file, $attachment, 0) if !$host->is_listed($attachment) || !$state->is_active($file);
    return if !$state->is_idle($file);
    # A running QEMU has no session while its portal is away.
    my ($name) = PVE::Storage::Custom::Lunar::Disks::name_of($file);
    my $needed = $file !~ /\@/ && $host->{guests}->runs_with($name);
    $state->note_use($file) if $needed || !$host->end_activation($file, $attachment, 0);
}

# Returns the portals that answer, and at which none of the sessions is.
my sub missing_portals($host, $attachment, $sessions) {
    my $portals = $host->{portals};
    return $portals->answering(
        PVE::Storage::Custom::Lunar::Sessions::missing_portals($sessions, $portals->selected($attachment)));
}

my sub lacks_paths($host, $file, $attachment, $sessions) {
    return 0 if !-l $host->device($file);
    return !PVE::Storage::Custom::Lunar::Multipath::holds_all(@$sessions)
        || scalar(missing_portals($host, $attachment, $sessions));
}

my sub add_paths($host, $file) {
    my ($multipath, $attachment) = ($host->multipath_of($file), $host->{disks}->attachment($file));
    return if !$multipath || !$host->is_listed($attachment);
    return if join(' ', $host->{state}->identity($file)) ne "$attachment->{target} $attachment->{naa}";
    $multipath->restore_paths;
    my $sessions = $multipath->sessions;
    $sessions->log_in($host->credentials($attachment), missing_portals($host, $attachment, [$sessions->all]));
}

# Takes a Host. The order is random, so that a disk that is slow or fails does not starve the others.
sub run($host) {
    my ($state, $all) = ($host->{state}, $host->{disks}->attachments);
    my %listed = map { $_ => 1 } grep { $host->is_listed($all->{$_}) } keys %$all;
    my ($sessions, $end) = (PVE::Storage::Custom::Lunar::Sessions::by_target(), undef);
    for my $file (shuffle(uniq(keys %listed, $state->active_files))) {
        last if $end && now() > $end;
        my $step = sub {
            my $unused = !$listed{$file} || !$state->is_active($file) || $state->is_idle($file);
            return if !$unused && !lacks_paths($host, $file, $all->{$file}, $sessions->{ $all->{$file}{target} } // []);
            $end //= now() + SWEEP_SECONDS;
            my $lock = $state->try_lock($file) or return;
            $unused ? end_unused($host, $file) : add_paths($host, $file);
        };
        eval { $step->(); 1 } or warn "'$file': $@";
    }
}

1;
