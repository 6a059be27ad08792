# SPDX-License-Identifier: AGPL-3.0-or-later
#
# One target's LUN 0 as a multipath device, by multipathd. Each method starts from what sysfs shows,
# so it completes the work of a process that was killed.
package PVE::Storage::Custom::Lunar::Multipath;

use v5.36;

use List::Util qw(all first max shuffle);

use PVE::Storage::Custom::Lunar::Sessions;
use PVE::Storage::Custom::Lunar::System qw(attribute matching now run within);

use constant {
    Sessions => 'PVE::Storage::Custom::Lunar::Sessions',
    DEVICE_SECONDS => 60,
    ALL_PATHS_SECONDS => 10,
    UDEV_SECONDS => 30,
    SWEEP_UDEV_SECONDS => 5,
};

sub new($class, $target, $naa) {
    return bless { target => $target, wwid => "3$naa", sessions => Sessions->new($target) }, $class;
}

sub target($self) { $self->{target} }
sub sessions($self) { $self->{sessions} }

my sub trigger($path, $text) {
    open(my $fh, '>', $path) or return;
    syswrite($fh, $text);
}

# Whether udev has handled all events of a device. The kernel reuses names at once. Until udev has
# handled the removal of the name's last owner, multipathd knows a path by that disk's WWID, and a
# map's link in /dev/mapper is about to vanish. `udevadm settle` would also wait for other devices.
my sub is_settled($folder, $seconds) {
    return eval { run(['timeout', $seconds, qw(udevadm trigger --action=change --settle), $folder]); 1 };
}

# Takes a settled path. multipathd may lag behind udev, and still have another disk's record.
sub _add_path($self, $path) {
    my $name = $path =~ s{.*/}{}r;
    my ($wwid) = run([qw(multipathd show paths raw format), '%d=%w'], 1) =~ /^\Q$name\E=(\S+)/m;
    run([qw(multipathd add path), $name], 1) if !$wwid || $wwid eq $self->{wwid};
}

# These two return folders in sysfs.
sub _paths($self) { PVE::Storage::Custom::Lunar::Sessions::paths_of($self->{sessions}->working) }

sub _map($self) { first { $self->_is_own($_) } matching('/sys/block/dm-*') }

sub _is_own($self, $map) { attribute("$map/dm/uuid") eq "mpath-$self->{wwid}" }

# Whether the path of each of these sessions belongs to a multipath device.
sub holds_all(@sessions) {
    return all { scalar(() = matching("$_/device/target*/*:0/block/*/holders/*")) } @sessions;
}

# Returns the device. One portal that works is enough. $linked means that an earlier call has succeeded.
sub log_in($self, $chap, $linked, @portals) {
    eval { run([qw(multipathd show daemon)]) }
        or die "multipathd does not answer; run 'lunar-proxmox setup', or set lunar-initiator to qemu\n";
    my $known = $self->_map;
    my @old_paths = $self->_paths; # udev has no new event for the paths of an interrupted log_out
    run(['multipath', '-a', $self->{wwid}]); # find_multipaths may admit only listed disks
    $self->{sessions}->log_in($chap, @portals);
    die "cannot log in to $self->{target}\n" if !$self->{sessions}->working;
    my $overdue = now() + ALL_PATHS_SECONDS;
    my $ready = sub {
        for my $path (now() < $overdue ? @old_paths : $self->_paths) {
            $self->_add_path($path) if !$self->_map && is_settled($path, UDEV_SECONDS);
        }
        return $self->_ready_device($known && $linked);
    };
    my $device = within(DEVICE_SECONDS, $ready)
        or die "multipathd makes no device for $self->{wwid}; 'lunar-proxmox check' may say why\n";
    if ($known) {
        $self->resize; # another host may have grown it
    } else {
        within(ALL_PATHS_SECONDS, sub { holds_all($self->{sessions}->working) });
    }
    return $device;
}

sub _ready_device($self, $settled) {
    my $map = $self->_map;
    return if !$map || attribute("$map/dm/suspended") || !attribute("$map/size");
    return if !$settled && !is_settled($map, DEVICE_SECONDS);
    my $device = '/dev/mapper/' . attribute("$map/dm/name");
    return -b $device && $self->_is_own($map) && $device; # another map may have taken the number
}

# Waits until the device has $bytes, or without them the size of its paths.
sub resize($self, $bytes = 0) {
    my $map = $self->_map or return;
    my $has_size = sub {
        my @paths = $self->_paths;
        trigger("$_/device/rescan", 1) for @paths;
        my $sectors = max($bytes / 512, map { attribute("$_/size") || 0 } @paths);
        return 1 if attribute("$map/size") >= $sectors;
        # multipathd refuses while a failed path has the old size.
        my @outdated = grep { attribute("$_/size") != $sectors } matching("$map/slaves/*");
        return 0 if all { attribute("$_/size") != $sectors } @paths;
        run([qw(multipathd del path), s{.*/}{}r], 1) for @outdated;
        run([qw(multipathd resize map), attribute("$map/dm/name")], 1);
        return attribute("$map/size") >= $sectors;
    };
    within(DEVICE_SECONDS, $has_size) or die "the multipath device $self->{wwid} keeps its old size\n";
}

# Takes back the paths that were away during a resize.
sub restore_paths($self) {
    my @unused = grep { !matching("$_/holders/*") } $self->_paths;
    return if !@unused || !$self->_map;
    for my $path (shuffle(@unused)) { # a path that never settles must not always come first
        trigger("$path/device/rescan", 1);
        is_settled($path, SWEEP_UDEV_SECONDS) or return;
        $self->_add_path($path);
    }
}

# Returns for each path the numbers of its writes, and of its commands of any kind that have failed.
sub counters($self) {
    my %counters;
    for my $path (PVE::Storage::Custom::Lunar::Sessions::paths_of($self->{sessions}->all)) {
        my $writes = (split(' ', attribute("$path/stat")))[4] // 0;
        $counters{$path} = { writes => $writes, errors => hex(attribute("$path/device/ioerr_cnt")) };
    }
    return \%counters;
}

# Returns false if the device stays open for $seconds. $detached means proof that its paths will not
# return, so that queued I/O has to fail.
sub log_out($self, $detached, $seconds) {
    if (my $map = $self->_map) {
        my $name = attribute("$map/dm/name");
        run([qw(multipathd disablequeueing map), $name], 1) if $detached;
        my $removed = sub {
            return 0 if run([qw(dmsetup info -c --noheadings -o open), $name], 1) =~ /^\s*[1-9]/;
            run(['multipath', '-f', $name], 1);
            return !$self->_map;
        };
        within($seconds, $removed) or return 0;
    }
    run(['multipath', '-w', $self->{wwid}], 1);
    $self->{sessions}->log_out;
    return 1;
}

1;
