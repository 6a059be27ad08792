# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Disks, snapshots and streams, against a lunard with Volume1 of less than 512 MiB. After the
# arguments of Fixture.pm comes a viewer's token.
use v5.36;

use Test::More;

use Fixture;

my ($disks, $viewer) = (disks(), @ARGV);

sub fill($name, $letter) {
    my ($host, $file) = (host('pve1'), $disks->file($name));
    $host->activate($file);
    io($host, $file, 'write -q -P ' . ord($letter) . ' 0 4k');
    $host->release($file);
}

sub exported($name, $snapshot = undef) {
    open(my $fh, '+>', "$folder/stream") or die $!;
    $disks->export_to($fh, $name, $snapshot);
    sysseek($fh, 0, 0);
    sysread($fh, my $bytes, 8 * MiB);
    return $bytes;
}

sub letter(@what) { substr(exported(@what), 8, 1) }

sub imported($name, $bytes, $may_rename = 0) {
    open(my $fh, '+>', "$folder/stream") or die $!;
    syswrite($fh, $bytes);
    sysseek($fh, 0, 0);
    return $disks->import_from($fh, $name, $may_rename);
}

subtest 'snapshots, templates and clones' => sub {
    $disks->check;
    my $name = $disks->allocate(100, undef, MiB);
    fill($name, $_), $disks->snapshot($name, "snap_$_") for qw(a b c);
    $disks->snapshot($name, 'snap_c');
    refused(sub { $disks->snapshot($name, 'snap_a') }, qr/already has a snapshot/);
    $disks->rollback($name, "snap_$_"), is(letter($name), $_, "rollback to $_") for qw(b a c);
    is(letter($disks->clone($name, 'snap_b', 101)), 'b', 'clone of a snapshot');
    is($disks->grow($name, 2 * MiB + 1), 2 * MiB + 512, 'whole sectors');
    refused(sub { $disks->grow($name, MiB) }, qr/cannot shrink/);
    is($disks->image($name)->{size}, 2 * MiB + 512, 'not shrunk');
    refused(sub { $disks->make_template($name) }, qr/has snapshots: snap_a snap_b snap_c$/);
    is($disks->make_template('vm-101-disk-0'), 'base-101-disk-0', "template, try $_") for 1, 2;
    is($disks->clone('base-101-disk-0', undef, 101), 'vm-101-disk-1', 'next free name');
    $disks->free($_) for $name, $name, 'base-101-disk-0';
    is(letter('vm-101-disk-1'), 'b', 'a clone outlives its template');
    is_deeply($disks->snapshots($name), {}, 'snapshots go with their disk');
};

subtest 'names' => sub {
    my @names = map { "vm-102-$_" } 'a', 'A', 'a@b', 'a%40b', '../../x', 'a_$(b)?#', "\xc3\xa0", 'x' x 169;
    for my $name (@names) {
        $disks->allocate(102, $name, MiB);
        $disks->snapshot($name, 'S' x 40);
        host('pve1')->activate($disks->file($name, 'S' x 40));
    }
    is_deeply([grep { /-102-/ } sort keys $disks->list->%*], [sort @names], 'listed as given');
    host('pve1')->release_with_snapshots($disks->file($_)), $disks->free($_) for @names;
    refused(sub { $disks->allocate(102, 'vm-102-' . 'x' x 170, MiB) }, qr/too long/);
    for my $name ('vm-103-a', 'vm-102-a b', "vm-102-a\n", '../vm-102-a') {
        refused(sub { $disks->allocate(102, $name, MiB) }, qr/illegal name/);
    }
    $disks->allocate(102, 'vm-102-state-s', MiB) for 1, 2;
    refused(sub { $disks->allocate(102, 'vm-102-state-s', MiB, 1) }, qr/already exists/); # it is thin
    fill('vm-102-state-s', 's');
    refused(sub { $disks->allocate(102, 'vm-102-state-s', MiB) }, qr/already exists/);
};

subtest 'hosts' => sub {
    my $file = $disks->file($disks->allocate(103, undef, MiB));
    host($_)->activate($file), sweep(host($_)) for qw(pve1 pve2);
    is(hosts_of($file), 'pve1 pve2', 'two during a migration');
    my $twin = host('pve3', initiator => 'iqn.2026-01.example:pve1');
    refused(sub { $twin->activate($file) }, qr/pve1 and pve3 both have the initiator name/);
    $twin->deactivate($file);
    sweep(host('pve2', state_dir => "$folder/rebooted"));
    is(hosts_of($file), 'pve1', 'a reboot ends an activation');

    my $session = session(host('pve1'), $file);
    local $online{pve1} = 0;
    host('pve2')->activate($file);
    is(hosts_of($file), 'pve1 pve2', 'an offline node with a session stays');
    host('pve2')->release($file);
    is(hosts_of($file), '', 'but does not prevent a release');
    undef $session;
    host($_)->activate($file) for qw(pve1 pve2);
    is(hosts_of($file), 'pve2', 'a dead node goes');
};

subtest 'streams' => sub {
    my $stream = pack('Q<', 2 * MiB) . "QFI\xfb\0\0\0\3" x (MiB / 4); # a guest may write any header
    refused(sub { imported('vm-104-disk-0', substr($stream, 0, MiB)) }, qr/ends after 1048568 of/);
    refused(sub { imported('vm-104-disk-0', 'no size at all') }, qr/does not begin with a size/);
    ok(exported(imported('vm-104-disk-0', $stream)) eq $stream, 'round trip');
    refused(sub { imported('vm-104-disk-0', $stream) }, qr/already exists/);
    is(imported('vm-104-disk-0', $stream, 1), 'vm-104-disk-1', 'renamed');
};

subtest 'credentials' => sub {
    my $colons = join(':', lc($fingerprint) =~ /(\w\w)/g);
    disks(token => "\xef\xbb\xbf$operator\r\n", fingerprint => "SHA256 Fingerprint=$colons")->check;
    refused(sub { disks(token => $viewer)->check }, qr/may only read/);
    refused(sub { disks(token => $viewer)->free('vm-104-disk-0') }, qr/operator's token/);
    refused(sub { disks(token => substr($operator, 0, -1))->list }, qr/operator's token/);
    refused(sub { disks(token => "$operator\nX: y") }, qr/must be a token/);
    refused(sub { disks(volume => 'Other')->check }, qr/operator's token for its volume/);
    refused(sub { disks(servers => 'a/b') }, qr/HOST:PORT/);
};

subtest 'a full volume' => sub {
    my $size = ($disks->volume->{free} - 8 * MiB) & ~4095;
    my $filler = { image => 'Volume1/filler', size => $size, thick => JSON::true };
    $disks->{client}->call(POST => '/v1/images', body => $filler);
    refused(sub { $disks->snapshot('vm-104-disk-0', 'full') }, qr/lunarctl volume grow/);
    refused(sub { $disks->allocate(105, 'vm-105-state-s', 64 * MiB, 1) }, qr/space|full/i);
    ok(!$disks->find('vm-105-state-s'), 'no saved state without its space');
    my $stream = pack('Q<', 64 * MiB) . 'x' x (64 * MiB);
    refused(sub { imported('vm-105-disk-0', $stream) }, qr/space|full/i);
    ok(!$disks->find('vm-105-disk-0'), 'no half of a disk');
    $disks->free('vm-104-disk-0');
};

done_testing;
