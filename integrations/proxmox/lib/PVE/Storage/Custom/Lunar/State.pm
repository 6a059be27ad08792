# SPDX-License-Identifier: AGPL-3.0-or-later
#
# What this host remembers of a storage's activations, in a folder that a boot empties:
#   active/FILE     made before the attach and removed after the detach. It holds "TARGET NAA" if the
#                   kernel's initiator may have logged in
#   devices/FILE    a link to the multipath device
#   used/FILE       lists the tasks that have activated it. Its time is that of the last known use
#   locks/XX        serializes the work on the files with that hash
# An upgrade finds the first two as released versions have left them, and no used/FILE.
#
# In a folder that all nodes share, FILE lists the initiators whose detach Lunar has not confirmed.
package PVE::Storage::Custom::Lunar::State;

use v5.36;

use Digest::SHA qw(sha256_hex);
use Fcntl qw(LOCK_EX LOCK_NB);
use File::Path qw(make_path);

use PVE::Storage::Custom::Lunar::System qw(attribute read_file replace_file within);

use constant {
    LOCK_SECONDS => 300,
    IDLE_SECONDS => 300,
};

sub new($class, $folder, $shared) { bless { folder => $folder, shared => $shared }, $class }

sub _path($self, $kind, $file) { "$self->{folder}/$kind/$file" }

# Returns a handle that holds the lock, or undef. All changes need it.
sub try_lock($self, $file) {
    make_path(map { "$self->{folder}/$_" } qw(active devices used locks));
    my $path = $self->_path(locks => substr(sha256_hex($file), 0, 2));
    open(my $fh, '>>', $path) or die "cannot open $path: $!\n";
    return flock($fh, LOCK_EX | LOCK_NB) ? $fh : undef;
}

sub wait_for_lock($self, $file) {
    return within(LOCK_SECONDS, sub { $self->try_lock($file) })
        // die "another task on this node still works on '$file'\n";
}

sub active_files($self) {
    opendir(my $dir, $self->_path(active => '')) or return ();
    return map { /^([^.].*)/ } readdir($dir);
}

sub is_active($self, $file) { -e $self->_path(active => $file) }

sub mark_active($self, $file, @identity) {
    open(my $fh, '>>', $self->_path(active => $file)) or die "cannot mark '$file' as active: $!\n";
    print {$fh} "@identity\n" if @identity;
    close($fh) or die "cannot mark '$file' as active: $!\n";
}

# Returns the target and the NAA, if the kernel's initiator may have logged in.
sub identity($self, $file) { read_file($self->_path(active => $file)) =~ /^(\S+) (\w+)$/ }

sub device($self, $file) { $self->_path(devices => $file) }

sub link_device($self, $file, $device) {
    my $link = $self->device($file);
    return if (readlink($link) // '') eq $device;
    unlink($link);
    symlink($device, $link) or die "cannot make $link: $!\n";
}

sub mark_logged_out($self, $file) {
    unlink($self->device($file));
    truncate($self->_path(active => $file), 0) or die "cannot mark '$file' as logged out: $!\n";
}

sub forget($self, $file) { unlink(map { $self->_path($_, $file) } qw(active used)) }

# Returns a name that no later process has, or '' if the process has ended.
my sub process_name($pid) {
    my ($status, @fields) = split(' ', attribute("/proc/$pid/stat") =~ s/.*\)//r);
    return $status && $status ne 'Z' ? "$pid-$fields[18]" : '';
}

# Returns the other tasks that have activated a file and still run.
sub other_tasks($self, $file) {
    return grep { /^(\d+)-/ && $1 != $$ && process_name("$1") eq $_ }
        split(' ', read_file($self->_path(used => $file)));
}

# With $by_task, the file counts as used until this process ends or gives it up.
sub note_use($self, $file, $by_task = 0) {
    my @tasks = ($self->other_tasks($file), $by_task ? process_name($$) : ());
    replace_file($self->_path(used => $file), "@tasks");
}

# Makes a file idle at once.
sub give_up($self, $file) {
    $self->note_use($file);
    utime(0, 0, $self->_path(used => $file)) or die "cannot mark '$file' as unused: $!\n";
}

sub is_idle($self, $file) {
    my $used = (stat($self->_path(used => $file)))[9] // return 0;
    return time - $used >= IDLE_SECONDS && !$self->other_tasks($file);
}

sub dismissed($self, $file) { split(' ', read_file("$self->{shared}/$file")) }

sub note_dismissed($self, $file, @initiators) {
    make_path($self->{shared});
    my $path = "$self->{shared}/$file";
    @initiators ? replace_file($path, "@initiators") : unlink($path);
}

1;
