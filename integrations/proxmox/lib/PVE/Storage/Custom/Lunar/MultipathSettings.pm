# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Checks that the settings of the package's lunar.conf are in force.
package PVE::Storage::Custom::Lunar::MultipathSettings;

use v5.36;

use List::Util qw(any);

use constant WWID => '36024c55' . '0' x 25;

# By key: the package's value, what another one does, and a pattern of those that are safe anyway.
my %needed = (
    no_path_retry => ['queue', 'guests would get I/O errors while no Lunar node answers'],
    skip_kpartx => ['yes', "the guests' partitions would keep their disks open"],
    detect_prio => ['no', 'a host that is a Lunar node would not prefer its own portal'],
    prio_args => ['exclusive_pref_bit', 'a host that is a Lunar node would not prefer its own portal'],
    fast_io_fail_tmo => ['5', 'a write could land after its repetition on another path', qr/^(?![0-4]\z)/],
    prio => ['alua', 'I/O would take slow paths'],
    path_grouping_policy => ['group_by_prio', 'I/O would take slow paths'],
    failback => ['immediate', 'I/O would stay on slow paths'],
);

# Returns the sections by name. Each has lists of values by key, and its subsections under "device".
my sub parse($text) {
    my @open = ({});
    for (split(/\n/, $text)) {
        if (/^\s*(\w+)\s*\{/) {
            my $section = @open == 1 ? $open[0]{$1} //= {} : {};
            push $open[-1]{$1}->@*, $section if @open > 1;
            push @open, $section;
        } elsif (/^\s*\}/) {
            pop @open if @open > 1;
        } elsif (@open > 1 && /^\s*(\w+)\s+"?(.*?)"?\s*\z/) {
            push $open[-1]{$1}->@*, "$2";
        }
    }
    return $open[0];
}

my sub matches($value, $patterns) {
    return any { my ($not, $pattern) = /^(!?)(.*)/; $not xor eval { $value =~ /$pattern/ } } @{ $patterns // [] };
}

my sub lunar_devices($section) {
    return grep { matches('LUNAR', $_->{vendor} // ['']) && matches('', $_->{product} // ['']) }
        @{ $section->{device} // [] };
}

# Takes what `multipath -t` prints.
sub problems($text) {
    my $config = parse($text);
    my ($blacklist, $exceptions) = map { $config->{$_} // {} } qw(blacklist blacklist_exceptions);
    my @devices = lunar_devices($config->{devices} // {})
        or return 'multipath has no settings for Lunar; is /etc/multipath/conf.d/lunar.conf in its config_dir?';
    my @problems;
    for my $key (sort keys %needed) {
        my ($wanted, $effect, $safe) = $needed{$key}->@*;
        my ($value) = map { ($_->{$key} // [])->[-1] // () } $config->{overrides} // {}, reverse(@devices);
        next if defined($value) && ($value eq $wanted || $safe && $value =~ $safe);
        my $section = $config->{overrides}{$key} ? 'overrides' : 'devices';
        push @problems, "multipath's section $section has '$key @{[ $value // 'unset' ]}' for Lunar's disks, "
            . "so $effect; they need '$wanted', so set it only for the other devices";
    }
    my %samples = (devnode => 'sdzz', wwid => WWID, protocol => 'scsi:iscsi');
    my @excluded = grep { matches($samples{$_}, $blacklist->{$_}) && !matches($samples{$_}, $exceptions->{$_}) }
        sort keys %samples;
    push @excluded, 'device' if lunar_devices($blacklist) && !lunar_devices($exceptions);
    return @problems, map { "multipath's blacklist excludes Lunar's disks by '$_'; narrow that entry" } @excluded;
}

1;
