# SPDX-License-Identifier: AGPL-3.0-or-later
#
# A snapshot of a fragmented disk, against a lunard that finishes none unless somebody waits for it.
# Proxmox pauses the guest until the plugin returns.
use v5.36;

use Test::More;

use Fixture;
use PVE::Storage::Custom::Lunar::System qw(run);

my ($disks, $host) = (disks(), host('pve1'));
my $name = $disks->allocate(400, undef, 64 * MiB);
my $file = $disks->file($name);
sub unfinished() { scalar grep { $_->{unfinished} } $disks->{client}->call(GET => '/v1/snapshots?volume=Volume1')->@* }

$host->activate($file);
io($host, $file, 'write -P 1 0 4k');
$disks->snapshot($name, 'now');
is(unfinished(), 1, 'the guest goes on before the blocks are shared');
io($host, $file, 'write -P 2 0 4k');
$host->activate($_) for $disks->file($disks->allocate(401, undef, MiB)), $disks->file($name, 'now');
is($disks->image($name)->{size}, 64 * MiB, 'a size query');
is(unfinished(), 1, 'neither that, nor allocations and activations have waited for it');
$host->release_with_snapshots($file);
$disks->rollback($name, 'now');
$host->activate($file);
ok(io($host, $file, 'read -P 1 0 4k'), 'a rollback does');

done_testing;
