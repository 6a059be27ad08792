# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Which hosts keep a disk, and when an activation ends. After the arguments of Fixture.pm come an
# address at which nothing listens, and a viewer's token for the whole volume.
use v5.36;

use Test::More;

use Fixture;
use PVE::Storage::Custom::Lunar::System qw(now within);

my ($disks, $nowhere, $viewer) = (disks(), @ARGV);
local $SIG{__WARN__} = sub ($text) { fail("warning: $text") };

sub new_file($vmid) { $disks->file($disks->allocate($vmid, undef, MiB)) }
sub age($node, $file) { utime(1, 1, "$folder/$node/used/$file") or die "utime: $!\n" }

sub await_no_session() {
    my $client = disks(token => $viewer)->{client}; # a folder's token sees no sessions
    within(120, sub { !$client->call(GET => '/v1/sessions')->{sessions}->@* }) or die "a session stays\n";
}

# Returns an object that keeps a task alive which has activated a file.
sub task($node, $file) {
    pipe(my $from, my $to) or die "pipe: $!\n";
    my $pid = fork // die "fork: $!\n";
    if (!$pid) {
        eval { host($node, disks => disks(), in_task => 1)->activate($file); syswrite($to, '.'); sleep };
        POSIX::_exit(1);
    }
    close($to);
    sysread($from, my $done, 1) or die "the task has failed\n";
    return bless { pid => $pid }, 'Fixture::Process';
}

subtest "a guest's former node" => sub {
    my ($file, $config) = (new_file(200), "scsi0: san:vm-200-disk-0,size=1M\n");
    guest(200, 'pve1', "${config}lock: migrate\n");
    host($_)->activate($file) for qw(pve1 pve2 pve1);
    is(hosts_of($file), 'pve1 pve2', 'both ends of a migration stay');

    my $session = session(host('pve1'), $file);
    guest(200, 'pve2', $config);
    host('pve2', online => undef)->activate($file);
    is(hosts_of($file), 'pve1 pve2', 'without a quorum, the configurations prove nothing');
    host('pve2')->activate($file);
    is(hosts_of($file), 'pve2', 'it goes, though it is online and has a session');
    refused(sub { io(host('pve1'), $file, 'write 0 4k') }, qr/Authorization failure/);
    sweep(host('pve1'));
    is(hosts_of($file), 'pve2', 'its sweep does not bring it back');

    guest(201, 'pve3', "mp0: volume=san:vm-200-disk-0,mp=/data\n", 'lxc');
    guest(202, 'pve1', "#scsi0: san:vm-200-disk-0\nscsi0: san:vm-200-disk-01\n");
    host($_)->activate($file) for qw(pve1 pve3 pve2);
    is(hosts_of($file), 'pve2 pve3', 'a guest that shares the disk keeps it');
};

subtest 'a detach that is not confirmed' => sub {
    my $file = new_file(210);
    host('pve1')->activate($file);
    guest(210, 'pve2', '');
    my ($detach, $calls) = (\&PVE::Storage::Custom::Lunar::Disks::detach, 0);
    no warnings qw(once redefine);
    local *PVE::Storage::Custom::Lunar::Disks::detach =
        sub { &$detach; die "may still have sessions\n" if ++$calls < 3 };
    refused(sub { host('pve2')->activate($file) }, qr/may still have sessions/) for 1, 2;
    guest(210, 'pve3', '');
    host('pve3')->activate($file) for 1, 2;
    is($calls, 3, 'it is repeated until it is, also by another node');
};

subtest 'removal' => sub {
    my ($file, $remover) = (new_file(9999), host('pve2', multipath => 1));
    host('pve1')->activate($file);
    my $session = session(host('pve1'), $file);
    refused(sub { $remover->release($file) }, qr/in use on node pve1/); # no guest at all
    guest(9999, 'pve2', '');
    guest(220, 'pve1', "scsi1: san:vm-9999-disk-0\n");
    refused(sub { $remover->release($file) }, qr/in use on node pve1/); # lent
    guest(220, 'pve3', "scsi1: san:vm-9999-disk-0\n");
    $remover->release($file);
    is(hosts_of($file), '', "the kernel's session where no guest has the disk is stale");
};

subtest 'parallel tasks' => sub {
    my $file = $disks->file($disks->make_template($disks->allocate(230, undef, MiB)));
    my ($clone, $host) = (task('pve1', $file), host('pve1', in_task => 1));
    $host->activate($file);
    ok($host->deactivate($file), 'the first one ends');
    sweep($host);
    is(hosts_of($file), 'pve1', 'the second one can still open the disk');
    undef $clone;
    sweep($host);
    is(hosts_of($file), '', 'and has ended');
};

subtest 'idle disks' => sub {
    my ($file, $host) = (new_file(240), host('pve1'));
    my $stays = sub ($why) { age('pve1', $file), sweep($host), is(hosts_of($file), 'pve1', $why) };
    $host->activate($file), sweep($host);
    is(hosts_of($file), 'pve1', 'just activated');
    my $user = session($host, $file);
    $stays->('open');
    undef $user, await_no_session();
    for my $vmid (240, 241) {
        guest($vmid, 'pve2', $vmid == 241 ? "scsi0: san:vm-240-disk-0\n" : '');
        put("pids/$vmid.pid", "$$\n");
        $stays->("machine $vmid runs, and waits for its portal");
        unlink("$folder/pids/$vmid.pid");
    }
    age('pve1', $file), sweep($host);
    is(hosts_of($file), '', 'unused');
};

subtest 'an outage of the API' => sub {
    my @files = map { new_file(250) } 1 .. 3;
    host('pve1')->activate($_) for @files;
    my ($cut_off, $pauses) = (host('pve1', disks => disks(servers => $nowhere)), 0);
    {
        no warnings qw(once redefine);
        local *PVE::Storage::Custom::Lunar::Client::now = sub () { $pauses };
        local *PVE::Storage::Custom::Lunar::Client::sleep = sub : prototype(;@) ($seconds) { $pauses += $seconds };
        refused(sub { $cut_off->deactivate($_) }, qr/^Lunar: /) for @files;
        refused(sub { $cut_off->{disks}->$_ }, qr/refused/) for qw(expiry_warning list);
    }
    ok($pauses >= 8 && $pauses <= 11, "a task waits once, and briefly: $pauses s");
    within(120, sub { sweep(host('pve1')); !grep { hosts_of($_) } @files });
    is(hosts_of($_), '', 'the sweep finishes the deactivation') for @files;
};

subtest 'queued writes' => sub {
    my ($file, $other, @given_up) = (new_file(260), new_file(260));
    my $host = host('pve1');
    $host->activate($file);
    my $attachment = $disks->attachment($file);
    $host->{state}->mark_active($file, $attachment->@{qw(target naa)});
    no warnings qw(once redefine);
    local *PVE::Storage::Custom::Lunar::Multipath::log_out =
        sub ($, $detached, $) { push @given_up, 1 if $detached; 0 };
    ok(!$host->deactivate($file), 'the device is open');
    sweep($_) for host('pve1', initiator => 'iqn.2026-01.example:new'),
        host('renamed', %$host{qw(initiator state_dir)});
    $host->end_activation($file, $disks->attachment($other), 0);
    is(scalar(@given_up), 0, "they stay after a change of the host's names, or of the volume");
    $disks->detach($file, $host->initiator), sweep($host);
    is(scalar(@given_up), 1, 'and fail after a detach');
    $host->{state}->forget($file);
};

subtest 'missing paths' => sub {
    my ($file, $host, @logins) = (new_file(270), host('pve3'));
    $host->activate($file);
    my $attachment = $disks->attachment($file);
    my ($first, $second) = $attachment->{portals}->@*;
    $host->{state}->mark_active($file, $attachment->@{qw(target naa)});
    is(join(' ', $host->{portals}->answering($nowhere, $first, $second)), "$first $second", 'those that answer');
    $host->{state}->link_device($file, '/dev/null');
    my %connection = (address => $first =~ s/:\d+//r, port => $first =~ s/.*://r);
    put("session/device/connection1/iscsi_connection/connection1/persistent_$_", $connection{$_}) for keys %connection;
    no warnings qw(once redefine);
    local *PVE::Storage::Custom::Lunar::Sessions::by_target =
        sub () { +{ $attachment->{target} => ["$folder/session"] } };
    local *PVE::Storage::Custom::Lunar::Sessions::_log_in_at = sub ($, $portal, $) { push @logins, $portal };
    sweep($host);
    is("@logins", $second, 'the sweep logs in where there is no session');
    $host->{state}->forget($file);
};

subtest 'the lock of a killed iscsiadm' => sub {
    my ($sessions, @warnings, @locked) = PVE::Storage::Custom::Lunar::Sessions->new('iqn.2026-01.example:t');
    no warnings qw(once redefine);
    local $SIG{__WARN__} = sub ($text) { push @warnings, $text };
    local $PVE::Storage::Custom::Lunar::Sessions::LOCK_DIR = $folder;
    local $PVE::Storage::Custom::Lunar::Sessions::DATABASE_LOCK = my $lock = "$folder/lock.write";
    local $PVE::Storage::Custom::Lunar::Sessions::STALE_SECONDS = 0;
    local *PVE::Storage::Custom::Lunar::Sessions::run = sub (@) { push @locked, -e $lock ? 1 : 0 };
    put('lock.write', ''), $sessions->log_in(undef, '192.0.2.1:3260');
    put('lock.write', ''), $sessions->log_out;
    is("@locked", '0 0 0 0 0', 'is removed before a login and a logout');
    is(scalar(grep { /killed iscsiadm/ } @warnings), 2, 'with a warning');

    put('lock.write', '');
    local *PVE::Storage::Custom::Lunar::Sessions::within =
        sub ($, $condition) { within(300, sub { utime(undef, undef, $lock); $condition->() }) };
    $sessions->log_out;
    ok(-e $lock, 'one that changes hands stays');
};

done_testing;
