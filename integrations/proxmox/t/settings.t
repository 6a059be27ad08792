# SPDX-License-Identifier: AGPL-3.0-or-later
#
# settings.t FOLDER PACKAGED: what `lunar-proxmox check` makes of multipath's settings, of which the
# file PACKAGED has the package's, and of the nodes' notes.
use v5.36;

use Test::More;

use Fixture;
use PVE::Storage::Custom::Lunar::MultipathSettings;
use PVE::Storage::Custom::Lunar::Roster;
use PVE::Storage::Custom::Lunar::System qw(read_file);

my $packaged = read_file($Fixture::servers);
sub problems($text) { join("\n", PVE::Storage::Custom::Lunar::MultipathSettings::problems($text)) }
sub device($vendor, $line) { qq(devices {\n device {\n vendor "$vendor"\n product ".*"\n $line\n }\n}\n) }

is(problems($packaged . $_), '', 'harmless')
    for '', device('OTHER', 'no_path_retry fail'), qq(blacklist {\n wwid ".*"\n devnode "!^(sd[a-z]|nvme[0-9])"\n}\n);
like(problems($packaged . "overrides {\n fast_io_fail_tmo 4\n}\n"), qr/'fast_io_fail_tmo 4'/);
is(problems($packaged . "overrides {\n fast_io_fail_tmo $_\n}\n"), '', 'longer') for qw(10 off);
like(problems(''), qr/no settings for Lunar/);
like(problems($packaged . "overrides {\n no_path_retry fail\n}\n"),
    qr/^[^\n]*overrides has 'no_path_retry fail'[^\n]*\z/);
like(problems($packaged . device('LUNAR', 'no_path_retry 12')), qr/devices has 'no_path_retry 12'/);
like(problems($packaged . qq(blacklist {\n devnode "^sd"\n}\n)), qr/blacklist excludes Lunar's disks by 'devnode'/);

my $roster = PVE::Storage::Custom::Lunar::Roster->new("$folder/pve");
my $config = "dir: local\n\tpath /var/lib/vz\n";
put("pve/$_/keep", '') for qw(nodes/pve1 nodes/pve2 nodes/gone priv/storage);
put('pve/corosync.conf', join('', map { "node {\n  name: $_\n}\n" } qw(pve1 pve2)) . "totem {\n cluster_name: c\n}\n");
put('pve/storage.cfg', "lunar: san\n\tlunar-volume Volume1\n\n$config");
$roster->note_node('pve1', 'iqn.a'), $roster->note_storage('san');
like(join("\n", $roster->problems), qr/^node pve2 may lack the plugin[^\n]*\z/);
$roster->note_node('pve2', 'iqn.a');
like(join("\n", $roster->problems), qr/^nodes pve1 and pve2 have the same initiator name/);
$roster->note_node('pve2', 'iqn.b');
is(join("\n", $roster->problems), '', 'all have it');
put('pve/storage.cfg', $config);
my ($cure) = join("\n", $roster->problems) =~ /^storage 'san' has vanished.*: (cat .*)/;
system($cure);
is(read_file("$folder/pve/storage.cfg"), "$config\nlunar: san\n\tlunar-volume Volume1\n", 'it comes back');

done_testing;
