# SPDX-License-Identifier: AGPL-3.0-or-later
#
# CHAP, subnets and tokens. After the arguments of Fixture.pm come tokens that expire in 13 days, in
# 15 days, and in a second.
use v5.36;

use Test::More;

use Fixture;
use PVE::Storage::Custom::Lunar::Secrets;
use PVE::Storage::Custom::Lunar::System qw(within);

my ($disks, $soon, $later, $expired) = (disks(), @ARGV);

subtest 'CHAP' => sub {
    my $secrets = PVE::Storage::Custom::Lunar::Secrets->new("$folder/priv", 'san');
    my ($one, $two) = map { host($_, secrets => $secrets) } qw(pve1 pve2);
    my $file = $disks->file($disks->allocate(300, undef, MiB));
    my $read = sub ($host, $chap) {
        my $url = $host->path($file) =~ s{//}{$chap ? "//$chap->{user}%$chap->{secret}\@" : '//'}er;
        PVE::Storage::Custom::Lunar::System::run(['iscsi-readcapacity16', '-i', $host->initiator, $url]);
    };
    my $parse = \&PVE::Storage::Custom::Lunar::Secrets::parse_chap_secret;
    refused(sub { $parse->($_) }, qr/12 to 128/) for '', 'short', "twelve letters", "twelve_letters\n", 'x' x 129;
    $secrets->set_chap($parse->('autogen'));
    my $first = $secrets->chap;
    is((stat("$folder/priv/san.chap"))[2] & 0777, 0600, 'only for root');
    $one->activate($file);
    ok($read->($one, $first), 'with the secret');
    refused(sub { $read->($one, undef) }, qr/Authentication failure/);

    for my $secret ('another.secret', undef) {
        $secrets->set_chap($secret);
        $two->activate($file);
        is_deeply($two->credentials($disks->attachment($file)), $first, 'a migration after a change keeps the secret');
    }
    ok($read->($two, $first), 'which still works');
    $two->release($file), $two->activate($file);
    ok($read->($two, undef), 'the next start has none');
    $secrets->set_chap('the.third.secret');
    $one->activate($file);
    ok($read->($two, undef), 'and is not locked out when CHAP is turned on');
};

subtest 'CHAP by default' => sub {
    my ($secrets, $twin, $declined) =
        map { PVE::Storage::Custom::Lunar::Secrets->new("$folder/$_", 'san') } qw(default twin declined);
    $_->set_token('lunar_first') for $secrets, $twin;
    my $credentials = sub ($multipath, @hosts) {
        host('pve1', secrets => $secrets, multipath => $multipath)->credentials({ hosts => \@hosts });
    };
    is($credentials->(1, {}), undef, 'an active disk stays without');
    my $chap = $credentials->(1);
    like($chap->{secret}, qr/^[\da-f]{32}\z/);
    is_deeply($twin->chap_by_default, $chap, 'nodes that race agree');
    $secrets->set_token('lunar_second');
    is_deeply([$credentials->(1), $secrets->chap_of($chap->{user})], [$chap, $chap], 'a new token keeps it');
    is($credentials->(0), undef, "QEMU's initiator gets none");
    $declined->decline_default_chap;
    is($declined->chap_by_default, undef, 'turned off');
};

subtest 'subnets' => sub {
    my $portals = sub ($subnets) { PVE::Storage::Custom::Lunar::Portals->new($subnets) };
    my $offered = { portals => ['192.0.2.1:3260', '192.0.2.129:3260', '[2001:db8::1]:3260'] };
    is(join(' ', $portals->('192.0.2.128/25, 2001:db8::/32')->selected($offered)),
        '192.0.2.129:3260 [2001:db8::1]:3260');
    is(join(' ', $portals->('::/0')->selected($offered)), '[2001:db8::1]:3260');
    refused(sub { $portals->($_) }, qr/is no subnet/) for qw(192.0.2.0 192.0.2.0/33 192.0.2/24 ::/129 storage/8);
    my $file = $disks->file($disks->allocate(310, undef, MiB));
    refused(sub { host('pve1', subnets => '192.0.2.0/24')->activate($file) }, qr/no portal .* lunar-subnets/);
    is(hosts_of($file), '', 'before anything has changed');

    my $all = $portals->(undef);
    my $own = $disks->attachment($file)->{portals}[0];
    no warnings qw(once redefine);
    local *PVE::Storage::Custom::Lunar::Portals::answering = sub (@) { 1 };
    is($all->best({ portals => [$own =~ s/127\.0\.0\.1/127.0.0.2/r, $own] }), $own, "this host's own portal");
};

subtest 'expiry' => sub {
    is(disks(token => $_)->expiry_warning, undef, 'no warning') for $operator, $later;
    like(disks(token => $soon)->expiry_warning, qr/^token soon expires at [\d-]+T[\d:]+Z/);
    within(120, sub { !eval { disks(token => $expired)->token } });
    refused(sub { disks(token => $expired)->expiry_warning }, qr/token expired expired at .*pvesm set/);
};

done_testing;
