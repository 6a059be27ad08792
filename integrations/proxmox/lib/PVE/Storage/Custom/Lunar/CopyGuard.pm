# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Keeps a copy that has lost writes from counting as done.
#
# Proxmox fills a new disk through the page cache, by qemu-img or a mounted file system, and never
# learns that a write has failed, as on a full volume. It asks the storage nothing more whose failure
# would stop it from deleting the source. But the task that makes a disk always enters it in a guest's
# configuration first, and undoes its work if that fails. So in such a task, and only there, the check
# is put in front of Proxmox's write_config.
#
# A check of the free space would prove nothing while others write, and mkfs discards preallocated
# blocks. Saved memory is preallocated instead, because nothing discards it and its guest is gone
# before any check.
package PVE::Storage::Custom::Lunar::CopyGuard;

use v5.36;

use Fcntl qw(O_EXCL O_RDONLY);
use IO::Handle;
use List::Util qw(any);

my %copies; # the new disks of this process, by Proxmox's volume ID

my sub copy_to($volid) {
    my $copy = $copies{$volid};
    return $copy && $copy->{pid} == $$ ? $copy : undef;
}

# The device does not hear of the errors in a file system's files, but its paths count them. They
# count harmless errors too, so this may refuse a copy during which a path has failed.
my sub paths_have_failed($before, $after) {
    return 1 if any { !$after->{$_} } keys %$before;
    my $has_changed = sub ($path, $counter) { $after->{$path}{$counter} != ($before->{$path}{$counter} // 0) };
    my @written = grep { $has_changed->($_, 'writes') } keys %$after;
    return any { $has_changed->($_, 'errors') } @written ? @written : keys %$after;
}

# Writes out the cache, and remembers a failure.
my sub inspect($copy) {
    my ($device, $handle) = $copy->@{qw(device handle)};
    return if !$device;
    $copy->{failure} //= "writing has failed: $!"
        if !(($handle || sysopen($handle, $device, O_RDONLY)) && $handle->sync);
    $copy->{failure} //= 'its paths have reported errors'
        if $copy->{counters} && paths_have_failed($copy->{before}, $copy->{counters}->());
}

my sub refusal($volid, $copy) {
    return "the copy to '$volid' is incomplete ($copy->{failure}); is the Lunar volume full?\n";
}

my sub is_mounted($device) { !sysopen(my $fh, $device, O_RDONLY | O_EXCL) && $!{EBUSY} }

# Returns the lines of a configuration that name a disk.
my sub entries($config, $volid) {
    return grep { defined && /(?:^|[,=])\Q$volid\E(?:,|\z)/ } map { values %{ $_ // {} } } $config, $config->{pending};
}

my sub before_entry($vmid, $config) {
    for my $volid (grep { copy_to($_) && !$copies{$_}{entered} && entries($config, $_) } sort keys %copies) {
        my $copy = delete $copies{$volid};
        # A running machine uses the new disk already, so it must keep it. It has seen its own errors,
        # unless its cache mode drops all flushes.
        my $running = $copy->{device} && $copy->{guests}->has_open($vmid, $copy->{device});
        next if $running && !any { /,cache=unsafe\b/ } entries($config, $volid);
        inspect($copy);
        die refusal($volid, $copy), $running ? "stop machine $vmid now; it will start from its old disk\n" : ''
            if $copy->{failure};
        # A new container is entered before its files are written out, and deactivated afterwards.
        $copies{$volid} = { %$copy, entered => 1 }
            if $copy->{handle} && is_mounted($copy->{device});
    }
}

my sub guard_configurations() {
    state $guarded;
    return if $guarded;
    my $write = PVE::AbstractConfig->can('write_config');
    if (!$write) {
        return if !$INC{'PVE/QemuServer.pm'} && !$INC{'PVE/LXC.pm'}; # this program copies nothing
        die "lunar-proxmox cannot check copies in this version of Proxmox VE; upgrade the plugin\n";
    }
    no warnings qw(once redefine);
    *PVE::AbstractConfig::write_config = $guarded = sub {
        before_entry(@_[1, 2]);
        goto &$write;
    };
}

# Calls $allocate, which returns the volume ID of a new disk. Takes guests and in_task, as Host does.
sub expect($allocate, %fields) {
    guard_configurations();
    my $volid = $allocate->();
    $copies{$volid} = { %fields, pid => $$ };
    return $volid;
}

# Follows the device of an expected disk. For a file system, $counters returns what Multipath's
# method of that name does.
#
# A handle hears of each error after its opening, and of earlier ones unless another has. A daemon
# might hold it for ever, so only a task opens it now; elsewhere qemu-img copies, which hears none.
sub watch($volid, $device, $counters = undef) {
    my $copy = copy_to($volid) or return;
    $copy->{device} = $device;
    if ($copy->{in_task} && !$copy->{handle}) {
        sysopen(my $handle, $device, O_RDONLY) or die "cannot open $device: $!\n";
        $copy->{handle} = $handle;
    }
    $copy->@{qw(counters before)} = ($counters, $counters->()) if $counters && !$copy->{counters};
}

# Closes a disk's device, and returns why its copy is incomplete, if it is. Proxmox may ignore that,
# so the configuration stays guarded.
sub finish($volid) {
    my $copy = copy_to($volid) or return undef;
    inspect($copy);
    delete $copy->@{qw(device handle counters)};
    return $copy->{failure} && refusal($volid, $copy);
}

sub forget($volid) { delete $copies{$volid}; return }

1;
