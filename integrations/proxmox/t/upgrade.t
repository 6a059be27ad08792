# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Disks that a released version has activated. After the arguments of Fixture.pm comes its lib folder.
use v5.36;

use Test::More;

use Fixture;
use PVE::Storage::Custom::Lunar::System qw(run);

my ($disks, $host, $released) = (disks(), host('pve1'), $ARGV[0] =~ /(.*)/);

sub as_released($node, $method, $file) {
    my $prefix = 'PVE::Storage::Custom::Lunar::';
    run(['perl', "-I$released", (map { "-M$prefix$_" } qw(Client Disks Host)), '-e', <<~"END", $operator]);
        my \$client = ${prefix}Client->new(
            servers => '$Fixture::servers', fingerprint => '$fingerprint', token => shift);
        my \$disks = ${prefix}Disks->new(\$client, 'Volume1', 'My_pve.1');
        ${prefix}Host->new(disks => \$disks, name => '$node', initiator => 'iqn.2026-01.example:$node',
            state_dir => '$folder/$node', online => { pve1 => 1, pve2 => 1 })->$method('$file');
        END
}

my ($running, $waiting) = map { $disks->file($disks->allocate($_, undef, MiB)) } 500, 501;
guest(500, 'pve1', "scsi0: san:vm-500-disk-0\n");
as_released('pve1', activate => $_) for $running, $waiting;
my $session = session($host, $running);
utime(1, 1, map { "$folder/pve1/active/$_" } $running, $waiting);
sweep($host);
is(hosts_of($_), 'pve1', 'the sweep leaves it, for a task of the old version may need it') for $running, $waiting;
refused(sub { host('pve2', multipath => 1)->release($running) }, qr/in use on node pve1/);

$host->activate($running);
is($disks->attachment($running)->{hosts}[0]{alias}, undef, 'a backup activates it again, without the alias');
refused(sub { io($host, $running, 'read 0 4k', 'initiator-name' => 'iqn.2008-11.org.linux-kvm') }, qr/Authorization/);
is(scalar($disks->{client}->call(GET => '/v1/sessions')->{sessions}->@*), 1, 'and its guest keeps its session');

as_released('pve2', activate => $running);
undef $session;
ok($host->deactivate($_), 'deactivated') for $running, $waiting;
is(hosts_of($running) . hosts_of($waiting), 'pve2', 'migrated to a node of the old version');
$host->activate($waiting);
as_released('pve1', deactivate => $waiting);
is(hosts_of($waiting), '', 'a daemon that is not yet reloaded ends a new activation');

done_testing;
