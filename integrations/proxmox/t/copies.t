# SPDX-License-Identifier: AGPL-3.0-or-later
#
# copies.t FOLDER DEVICE: qemu-img copies as Proxmox runs it, to a thin block device of 16 MiB that
# has room for less than 8. A class with its name stands in for Proxmox's configurations.
use v5.36;

use Test::More;

use Fixture;
use PVE::Storage::Custom::Lunar::CopyGuard;
use PVE::Storage::Custom::Lunar::System qw(run);

my ($device, @written) = ($Fixture::servers);
my $volid = 'san:vm-100-disk-0';

sub PVE::AbstractConfig::write_config($class, $vmid, $config) { push @written, $config }
@Machine::ISA = 'PVE::AbstractConfig';

sub guard($function, @arguments) { PVE::Storage::Custom::Lunar::CopyGuard->can($function)->(@arguments) }
sub enter($options = '') { Machine->write_config(100, { pending => { scsi0 => "$volid$options,size=16M" } }) }

sub begin(@counters) {
    guard(expect => sub { $volid }, guests => guests(), in_task => 1);
    guard(watch => $volid, $device, @counters);
}

sub copy($mib) {
    put('source', 'x' x ($mib * MiB));
    run([qw(qemu-img convert -n -f raw -O raw), "$folder/source", $device]);
}

begin(), copy(1), enter();
is(scalar(@written), 1, 'a copy that fits');

begin(), copy(16);
Machine->write_config(100, { scsi0 => "${volid}1", unused0 => 'local:vm-100-disk-0' });
is(scalar(@written), 2, 'other disks are not held up');
refused(\&enter, qr/^the copy to '$volid' is incomplete/);
is(scalar(@written), 2, 'qemu-img has succeeded, but the configuration is not written');

begin(), copy(16);
run(['sync', $device], 1);
refused(\&enter, qr/incomplete/); # though another program has heard of the error first

begin(), copy(16);
like(guard(finish => $volid), qr/incomplete/, 'a restore deactivates the disk, and ignores that');
refused(\&enter, qr/incomplete/);

begin(), copy(16);
guard(forget => $volid);
run(['sync', $device], 1);
ok(eval { enter() }, 'the disk was freed');

{
    begin(), copy(16);
    open(my $machine, '<', $device) or die "open: $!\n";
    put('pids/100.pid', "$$\n");
    ok(eval { enter() }, 'a running machine that has switched to the disk keeps it');
    begin(), copy(16);
    refused(sub { enter(',cache=unsafe') }, qr/incomplete.*stop machine 100/s); # it has seen no error
    unlink("$folder/pids/100.pid");
    run(['sync', $device], 1);
}

guard(expect => sub { $volid }, guests => guests(), in_task => 0), guard(watch => $volid, $device);
ok(!(grep { (readlink($_) // '') eq $device } glob("/proc/$$/fd/*")), 'a daemon keeps no handle');
copy(16);
refused(\&enter, qr/incomplete/);

my %before = (a => { writes => 5, errors => 1 }, b => { writes => 0, errors => 1 });
for my $case (
    [0, 'writes', a => { writes => 9, errors => 1 }],
    [0, 'errors of a standby path', a => { writes => 9, errors => 1 }, b => { writes => 0, errors => 7 }],
    [1, 'errors of a path that has written', a => { writes => 9, errors => 2 }],
    [1, 'errors of a new path', c => { writes => 1, errors => 1 }],
    [1, 'errors where writes are not counted', b => { writes => 0, errors => 2 }],
) {
    my ($fails, $name, %changed) = @$case;
    my @counters = (\%before, { %before, %changed });
    begin(sub { shift @counters });
    is(eval { enter(); 0 } // 1, $fails, "a file system: $name");
}

done_testing;
