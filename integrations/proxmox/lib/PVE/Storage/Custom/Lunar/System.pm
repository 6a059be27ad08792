# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Files and programs of this host. All results are untainted.
package PVE::Storage::Custom::Lunar::System;

use v5.36;

use Exporter qw(import);
use Fcntl qw(O_CREAT O_TRUNC O_WRONLY);
use POSIX ();
use Time::HiRes qw(CLOCK_MONOTONIC clock_gettime sleep);

our @EXPORT_OK = qw(attribute matching now read_file replace_file run within);

use constant COMMAND_SECONDS => 120;

sub now() { clock_gettime(CLOCK_MONOTONIC) }

# Returns '' for a file that does not exist.
sub read_file($path) {
    open(my $fh, '<', $path) or return $!{ENOENT} ? '' : die "cannot read $path: $!\n";
    local $/;
    return ((<$fh> // '') =~ /(.*)/s)[0];
}

# Returns the first line of a file in sysfs or /proc, which may vanish at any time.
sub attribute($path) {
    open(my $fh, '<', $path) or return '';
    return ((<$fh> // '') =~ /(.*)/)[0];
}

sub replace_file($path, $text, $mode = 0600) {
    my $temporary = "$path.tmp.$$";
    my $fh;
    return if sysopen($fh, $temporary, O_WRONLY | O_CREAT | O_TRUNC, $mode)
        && (syswrite($fh, $text) // -1) == length($text)
        && $fh->sync
        && close($fh)
        && rename($temporary, $path);
    my $reason = "$!";
    unlink($temporary);
    die "cannot write $path: $reason\n";
}

sub matching($pattern) { map { /(.*)/ } glob($pattern) }

# Returns the condition's first true result, or its last one. It is tried at least once.
sub within($seconds, $condition) {
    for (my $end = now() + $seconds;; sleep(0.2)) {
        my $result = $condition->();
        return $result if $result || now() >= $end;
    }
}

# Returns the output. Dies unless the exit code is 0 or tolerated.
sub run($command, @tolerated) {
    my $pid = open(my $out, '-|') // die "cannot run $command->[0]: $!\n";
    if (!$pid) {
        POSIX::dup2(1, 2);
        local $ENV{LC_ALL} = 'C';
        eval { exec(qw(timeout --foreground --signal=KILL), COMMAND_SECONDS, @$command) };
        POSIX::_exit(127);
    }
    my ($text) = (do { local $/; <$out> } // '') =~ /(.*)/s;
    close($out);
    my $code = $? & 127 ? -1 : $? >> 8;
    return $text if grep { $_ == $code } 0, @tolerated;
    die "'@$command' failed: " . (join(' ', split(' ', $text)) || "status $?") . "\n";
}

1;
