# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Hides Lunar's LUNs from the host's LVM, which would activate the guests' volume groups and keep
# their disks open.
package PVE::Storage::Custom::Lunar::LvmFilter;

use v5.36;

use List::Util qw(any first uniq);

use PVE::Storage::Custom::Lunar::System qw(read_file replace_file run);

use constant {
    RULE => 'r|/dev/disk/by-id/.*6024c55|',
    NOT_SET => 5, # an exit code of lvmconfig
    WWID => '36024c55' . '0' x 25,
};

# The names of a path and of a multipath device.
my @devices = (
    ['/dev/sdzz', '/dev/disk/by-id/scsi-' . WWID, '/dev/disk/by-path/ip-192.0.2.1:3260-iscsi-iqn-lun-0'],
    ['/dev/dm-999', '/dev/mapper/' . WWID, '/dev/disk/by-id/dm-uuid-mpath-' . WWID],
);

my sub folder() { (($ENV{LVM_SYSTEM_DIR} // '/etc/lvm') =~ /(.*)/)[0] }

my sub rules() {
    my ($list) = run([qw(lvmconfig devices/global_filter)], NOT_SET) =~ /^global_filter=(.*)/m;
    return ($list // '') =~ /"((?:[^"\\]|\\.)*)"/g;
}

# For each name the first rule that matches counts. One accepted name outweighs all rejected ones.
my sub hides($rules, $names) {
    my @verdicts = map {
        my $name = $_;
        substr((first { /^[ar].(.*).\z/ && eval { $name =~ /$1/ } } @$rules) // '-', 0, 1);
    } @$names;
    return (any { $_ eq 'r' } @verdicts) && !any { $_ eq 'a' } @verdicts;
}

my sub hides_all(@rules) { !any { !hides(\@rules, $_) } @devices }

sub problems() {
    return () if !-e folder() . '/lvm.conf';
    my @rules = rules();
    return () if hides_all(@rules);
    return "LVM sees the guests' disks; 'lunar-proxmox setup' adds a rule to its global_filter"
        if hides_all(RULE, @rules);
    return "LVM sees the guests' disks, since a rule of its global_filter accepts them by another name; "
        . 'remove rules such as "a|.*|", which LVM does not need';
}

my sub groups(@command) { run([@command, qw(--noheadings --nameprefixes -o vg_name)]) =~ /LVM2_VG_NAME='(.*?)'/g }

# Returns the visible volume groups that this host needs: those of storages, and those that are open.
my sub needed_groups() {
    my %stored = map { $_ => 1 } read_file('/etc/pve/storage.cfg') =~ /^\s+vgname\s+(\S+)/gm;
    return uniq((grep { $stored{$_} } groups('vgs')), groups(qw(lvs --select lv_device_open=1)));
}

# Puts the rule first in the filter that is in force. The file is put back unless LVM confirms that,
# and still sees what the host needs.
sub set() {
    return () if !-e folder() . '/lvm.conf';
    my ($rule, @before) = (RULE, rules());
    return () if hides_all(@before) || !hides_all($rule, @before);
    my $assignment = qr/^([^#\n]*\bglobal_filter\s*=\s*)/m;
    my $path = (first { read_file($_) =~ $assignment } folder() . '/lvmlocal.conf') // folder() . '/lvm.conf';
    my $text = my $old = read_file($path);
    $text =~ s/$assignment\[(?=\s*\])/$1\["$rule"/
        or $text =~ s/$assignment\[/$1\["$rule", /
        or $text =~ s/$assignment("[^"\n]*")/$1\["$rule", $2]/
        or $text .= qq(\ndevices {\n\tglobal_filter = ["$rule"]\n}\n);
    my @needed = needed_groups();
    my $mode = (stat($path))[2] & 0777;
    replace_file("$path.before-lunar", $old, $mode);
    replace_file($path, $text, $mode);
    my $confirmed = join("\n", eval { rules() }) eq join("\n", $rule, @before);
    my %visible = map { $_ => 1 } $confirmed && @needed ? eval { groups('vgs') } : ();
    my @lost = grep { !$visible{$_} } @needed;
    return "added \"$rule\" to global_filter in $path" if $confirmed && !@lost;
    replace_file($path, $old, $mode);
    die "this host uses the volume groups '@lost' on Lunar's disks, so $path stays as it is; begin its global_filter "
        . "with \"a|WWID|\" for each of their disks, and then \"$rule\"\n"
        if $confirmed;
    die "cannot change global_filter in $path; add \"$rule\" to it by hand\n";
}

1;
