# SPDX-License-Identifier: AGPL-3.0-or-later
#
# What the tests of the modules share. They need no Proxmox, and their first arguments are
# FOLDER SERVERS FINGERPRINT TOKEN: a scratch folder, and an operator's access to Volume1.
package Fixture;

use v5.36;

use Exporter qw(import);
use File::Path qw(make_path);
use IPC::Open2;
use JSON qw(encode_json);
use Test::More;

use PVE::Storage::Custom::Lunar::Client;
use PVE::Storage::Custom::Lunar::Disks;
use PVE::Storage::Custom::Lunar::Host;
use PVE::Storage::Custom::Lunar::Sweep;
use PVE::Storage::Custom::Lunar::System qw(replace_file run within);

use constant MiB => 1 << 20;

our @EXPORT =
    qw($fingerprint $folder $operator %online MiB disks guest guests host hosts_of io put refused session sweep);

%ENV = (PATH => '/usr/sbin:/usr/bin:/sbin:/bin');
our ($folder, $servers, $fingerprint, $operator) = map { /(.*)/ } splice(@ARGV, 0, 4);
our %online = (pve1 => 1, pve2 => 1, pve3 => 1);

# On a starved machine a handshake may take longer than the plugin waits.
{
    my $connect = \&PVE::Storage::Custom::Lunar::Connection::new;
    no warnings qw(redefine);
    *PVE::Storage::Custom::Lunar::Connection::new = sub ($class, $server, @more) {
        my $patient = $server eq $servers && within(300, sub { eval { $class->$connect($server, @more) } });
        return $patient || $class->$connect($server, @more);
    };
}

sub disks(%options) {
    %options = (servers => $servers, fingerprint => $fingerprint, token => $operator, %options);
    my $client = PVE::Storage::Custom::Lunar::Client->new(%options);
    return PVE::Storage::Custom::Lunar::Disks->new($client, $options{volume} // 'Volume1', 'My_pve.1');
}

sub guests() { PVE::Storage::Custom::Lunar::Guests->new(nodes => "$folder/nodes", pids => "$folder/pids") }

sub host($name, %fields) {
    state $disks = disks();
    return PVE::Storage::Custom::Lunar::Host->new(
        disks => $disks,
        name => $name,
        initiator => "iqn.2026-01.example:$name",
        state_dir => "$folder/$name",
        shared_dir => "$folder/shared",
        online => \%online,
        guests => guests(),
        %fields,
    );
}

sub sweep($host) { PVE::Storage::Custom::Lunar::Sweep::run($host) }

sub put($path, $text) {
    make_path("$folder/$path" =~ s{/[^/]*\z}{}r);
    replace_file("$folder/$path", $text);
}

# Makes or moves a guest's configuration.
sub guest($vmid, $node, $text, $kind = 'qemu-server') {
    unlink(map { /(.*)/ } glob("$folder/nodes/*/*/$vmid.conf"));
    put("nodes/$node/$kind/$vmid.conf", $text);
}

sub refused($code, $pattern) {
    local $Test::Builder::Level = $Test::Builder::Level + 1;
    like(eval { $code->(); 'accepted' } // $@, $pattern, "$pattern");
}

sub hosts_of($file) { join(' ', map { $_->{name} } host('any')->{disks}->attachment($file)->{hosts}->@*) }

my sub qemu_io($host, $file, %more) {
    return (qw(qemu-io -f raw), 'json:' . encode_json({ file => { $host->blockdev($file)->%*, %more } }));
}

sub io($host, $file, $command, %more) { run([qemu_io($host, $file, %more), '-c', $command]) }

# Returns an object that keeps a session open.
sub session($host, $file) {
    my $pid = open2(my $out, my $in, qemu_io($host, $file));
    sysread($out, my $prompt, 1) or die "qemu-io has ended\n";
    return bless { pid => $pid, pipes => [$in, $out] }, 'Fixture::Process';
}

sub Fixture::Process::DESTROY($self) {
    local $?;
    kill(KILL => $self->{pid}) and waitpid($self->{pid}, 0);
}

1;
