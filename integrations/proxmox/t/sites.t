# SPDX-License-Identifier: AGPL-3.0-or-later
#
# What two Proxmox clusters, or two sites, must not confuse: folders, and snapshots of one name. After
# the arguments of Fixture.pm comes "standby" if the folder's replica is at the other site.
use v5.36;

use Test::More;

use Fixture;

my ($disks, $first, $second) = (disks(), 'a' x 16, 'b' x 16);

if (@ARGV) {
    refused(sub { $disks->claim($first, $_) }, qr/replica vms, and this site is not the primary/) for 0, 1;
    done_testing;
    exit;
}

subtest 'a folder has one owner' => sub {
    $disks->claim($first) for 1, 2;
    refused(sub { $disks->claim($second) }, qr/belongs to another Proxmox cluster/) for 1, 2;
    is_deeply($disks->list, {}, 'the claim is no disk');
    $disks->claim($second, $_) for 1, 1, 0;
    refused(sub { $disks->claim($first) }, qr/--lunar-take-over/);
    $disks->claim($first, 1);
    refused(sub { $disks->claim($second) }, qr/another Proxmox cluster/);
};

subtest "a former owner's claim returns, as with a restored backup" => sub {
    my $claim = { image => "Volume1/My_pve.1/proxmox-cluster-$second.owner", size => 4096 };
    $disks->{client}->call(POST => '/v1/images', body => $claim);
    refused(sub { $disks->claim($_) }, qr/has also claimed.*--lunar-take-over/) for $second, $first, $second;
    $disks->claim($first, $_) for 1, 0;
    ok($disks->has_claim_of($first) && !$disks->has_claim_of($second), 'a take-over leaves one claim');
    refused(sub { $disks->claim($second) }, qr/belongs to another Proxmox cluster/);
};

subtest "a snapshot has the time of the guest's snapshot" => sub {
    my ($name, $now) = ($disks->allocate(500, undef, MiB), time);
    my $section = sub ($title, $time, $more = '') { "\n[$title]\nscsi0: san:$name,size=1M\nsnaptime: $time\n$more" };
    guest(500, 'pve1', "scsi0: san:$name\n" . $section->('one', $now) . $section->('two', 2));
    guest(501, 'pve2', $section->('one', 1) . $section->('two', 3, "snapstate: prepare\n"));
    is(guests()->snaptime("san:$name", 'one'), $now, 'the latest of the guests that share the disk');
    is(guests()->snaptime("san:$name", 'two'), 2, 'not that of a failed attempt');
    is(guests()->snaptime("an:$name", 'one'), undef, 'not that of another storage');

    $disks->snapshot($name, 'one');
    $disks->check_snapshot($name, 'one', $_) for undef, $now, $now - 3600;
    refused(sub { $disks->check_snapshot($name, 'one', $_) }, qr/may be at another site/)
        for $now + 3600, $now - 86400;

    # Lunar's clock runs on for an hour, and Proxmox's is set back by as much.
    no warnings qw(redefine);
    my $clock = \&PVE::Storage::Custom::Lunar::Client::server_time;
    ok(abs($clock->($disks->{client}) - time) < 600, "the node's clock");
    local *PVE::Storage::Custom::Lunar::Client::server_time = sub ($client) { $clock->($client) + 3600 };
    refused(sub { $disks->check_snapshot($name, 'one', $now) }, qr/may be at another site/);
    $disks->check_snapshot($name, 'one', $now - 3600);

    $disks->snapshot($name, 'one') for 1, 2;
    is(scalar(() = $disks->_own_snapshots($name)), 2, 'a repetition leaves a record of its time');
    $disks->delete_snapshot($name, 'one');
    is_deeply($disks->snapshots($name), {}, 'which goes with the snapshot');
    $disks->free($name);
};

done_testing;
