# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Proxmox's disks as images in one folder of a Lunar volume. Each change is one atomic call or can
# be repeated, so no lock is needed and a host may die at any point.
#
# A "name" is Proxmox's, such as vm-100-disk-0. A "file" is Lunar's name within the folder, FILE or
# FILE@SNAPSHOT. Callers detach a file before they rename, roll back or delete it.
package PVE::Storage::Custom::Lunar::Disks;

use v5.36;

use Digest::SHA qw(sha256_hex);
use JSON ();
use List::Util qw(first max);
use POSIX qw(ceil);
use Time::Local qw(timegm);
use URI::Escape qw(uri_escape uri_unescape);

use PVE::Storage::Custom::Lunar::Client;

use constant {
    MAX_FILE_BYTES => 180, # with a snapshot's name it must fit a file name on the host
    MAX_DISKS_PER_GUEST => 1024,
    EXPIRY_WARNING_DAYS => 14,
    PROBE => '~', # the temporary snapshot of _unchanged_since
    CONFIRMED => '.2', # after a snapshot's name: a later snapshot, at whose time the disk had the same content
    EARLY_SECONDS => 60, # by which a snapshot may seem older than Proxmox's record of it
    LATE_SECONDS => 6 * 3600, # by which it may be newer: Proxmox saves the guest's memory in between
    OWNER_FILE => qr/proxmox-cluster-([\da-f]{16})\.owner/,
};

sub new($class, $client, $volume, $folder) {
    my $self = bless { client => $client }, $class;
    ($self->{volume}) = $volume =~ /^([\w.-]+)\z/a or die "lunar-volume: bad name '$volume'\n";
    ($self->{folder}) = $folder =~ m{^(\w[\w.-]*(?:/\w[\w.-]*)*)/?\z}a
        or die "lunar-folder: '$folder' is no relative path of letters, digits, '-', '_' and '.'\n";
    return $self;
}

# Returns the untainted name, its guest, and whether it is a template's disk.
sub parse_name($name) {
    $name =~ /^((vm|base)-([1-9]\d*)-[^\s[:cntrl:]]+)\z/a
        or die "illegal name '$name': it should be vm-VMID-* or base-VMID-*, without spaces\n";
    return ("$1", "$3", $2 eq 'base' ? 1 : 0);
}

my sub bytes_of($text) {
    utf8::encode($text) if utf8::is_utf8($text);
    return $text;
}

sub file($self, $name, $snapshot = undef) {
    my $file = uri_escape(bytes_of((parse_name($name))[0])) . '.raw';
    die "the name '$name' is too long\n" if length($file) > MAX_FILE_BYTES;
    return length($snapshot) ? $file . '@' . $self->_snapshot_name($name, $snapshot) : $file;
}

# Returns the name of a file's disk, and whether guests write to the file.
sub name_of($file) {
    my ($stem, $snapshot) = $file =~ /^([^@]+)\.raw(\@.*)?\z/s or die "'$file' is no disk's file\n";
    my ($name, undef, $is_base) = parse_name(uri_unescape($stem));
    return ($name, !$is_base && !$snapshot);
}

# A snapshot's name is unique on a Lunar volume, but in Proxmox only for one disk.
sub _snapshot_name($self, $name, $snapshot) {
    my $sum = sha256_hex($self->_path($self->file($name)), '@', bytes_of($snapshot));
    my $text = sprintf('pve.%.40s.%.16s', bytes_of($snapshot) =~ s/[^\w-]/_/agr, $sum);
    return ($text =~ /(.*)/)[0];
}

sub _path($self, $file) { "$self->{folder}/$file" }
sub _image($self, $file) { "$self->{volume}/$self->{folder}/$file" }
sub _call($self, @request) { $self->{client}->call(@request) }

sub _url($self, $file, $route = 'images') {
    return "/v1/$route/$self->{volume}/" . uri_escape($self->_path($file));
}

sub token($self) { $self->_call(GET => '/v1/token', brief => 1) }

# Converts a time of the API.
my sub seconds_of($text) {
    my ($year, $month, @rest) = $text =~ /^(\d+)-(\d+)-(\d+)T(\d+):(\d+):(\d+)/ or die "Lunar: bad time '$text'\n";
    my $zone = $text =~ /([+-])(\d\d):(\d\d)\z/ ? ($1 eq '-' ? -60 : 60) * (60 * $2 + $3) : 0;
    return timegm(reverse(@rest), $month - 1, $year) - $zone;
}

# Returns a warning if the token expires soon. Fails if it has, or the API is away.
sub expiry_warning($self) {
    my $token = $self->token;
    return undef if !$token->{expires} || seconds_of($token->{expires}) - time > EXPIRY_WARNING_DAYS * 86400;
    return "token $token->{name} expires at " . ($token->{expires} =~ s/\.\d+//r) . ', and then no guest can start';
}

sub in_outage($self) { $self->{client}->in_outage }

# Fails unless the token and the volume can do what the plugin needs.
sub check($self) {
    my $token = $self->token;
    die "Lunar: token $token->{name} may only read; make one with --role operator\n"
        if $token->{role} eq 'viewer';
    $self->attachments;
    my $type = $self->volume->{fileSystem};
    die "Lunar: volume $self->{volume} has $type; snapshots and clones need xfs\n" if $type ne 'xfs';
}

sub volume($self) { $self->_call(GET => "/v1/volumes/$self->{volume}") }

# A folder belongs to one Proxmox cluster, because each cluster takes vm-100-disk-0 for a disk of its own
# guest 100. An empty image names the owner, so that backups and replicas of the folder include it.
my sub owner_file($cluster) { "proxmox-cluster-$cluster.owner" }

sub _owners($self) {
    my $all = $self->_call(GET => "/v1/images?volume=$self->{volume}");
    return map { $_->{path} =~ m{^\Q$self->{folder}\E/${\OWNER_FILE}\z} } @$all;
}

sub _other_owners($self, $cluster) { grep { $_ ne $cluster } $self->_owners }

# Tells whether the folder has the cluster's claim, without listing the volume. It may have other claims too.
sub has_claim_of($self, $cluster) {
    return $self->_call(GET => $self->_url(owner_file($cluster)), tolerate => 'not-found');
}

sub _remove_owner($self, $cluster) {
    $self->_call(DELETE => $self->_url(owner_file($cluster)) . '?force=true', tolerate => 'not-found');
}

# Returns the name of the replica, if any, that has the folder's images at the other site.
sub standby_of($self) {
    my $folder = $self->_image('');
    my $place = first { index($folder, "$_->{local}/") == 0 && $_->{role} !~ /^(primary|stale)\z/ }
        $self->_call(GET => '/v1/replica-places')->@*;
    return $place && $place->{replica};
}

# Fails unless the folder belongs to the cluster alone, or has no owner and now does. $cluster has 16 hexadecimal
# digits. With $take_over, another owner loses the folder.
#
# A restore can add the claim of a former owner. Either claim may be the outdated one, so both clusters are refused.
sub claim($self, $cluster, $take_over = 0) {
    my ($own, $folder) = (owner_file($cluster), "$self->{volume}/$self->{folder}");
    my @owners = $self->_owners;
    if (!$take_over && grep { $_ eq $cluster } @owners) {
        return if @owners == 1;
        die "Lunar: another Proxmox cluster has also claimed folder $folder, probably through a restored backup. "
            . "Make sure that one cluster's guests are off, and run 'pvesm set STORAGE --lunar-take-over 1' "
            . "on the other\n";
    }
    my $replica = $self->standby_of; # a new image there would block the next failover
    die "Lunar: folder $folder belongs to replica $replica, and this site is not the primary; "
        . "point the storage at the primary\n" if $replica;
    if ($take_over || !@owners) {
        my $body = { image => $self->_image($own), size => 4096 };
        # The guests on a full volume must still start and be removed. A later call claims the folder.
        eval { $self->_call(POST => '/v1/images', body => $body, tolerate => 'exists'); 1 }
            or $self->{client}->last_code eq 'full' or die $@;
        $self->_remove_owner($_) for $take_over ? $self->_other_owners($cluster) : ();
        return if !$self->_other_owners($cluster);
        $self->_remove_owner($cluster); # two clusters have claimed it at once
    }
    die "Lunar: folder $folder belongs to another Proxmox cluster; choose another with --lunar-folder. If this "
        . "cluster replaces that one, whose guests must be off, add --lunar-take-over 1 to "
        . "'pvesm add' or 'pvesm set'\n";
}

# Returns the images by name.
sub list($self) {
    my %found;
    for my $image ($self->_call(GET => "/v1/images?volume=$self->{volume}")->@*) {
        my ($file, $stem) = $image->{path} =~ m{^\Q$self->{folder}\E/(([^/]+)\.raw)\z} or next;
        my $name = uri_unescape(bytes_of($stem));
        $found{$name} = $image if (eval { $self->file($name) } // '') eq $file;
    }
    return \%found;
}

sub image($self, $name) { $self->_call(GET => $self->_url($self->file($name))) }

sub find($self, $name) {
    return $self->_call(GET => $self->_url($self->file($name)), tolerate => 'not-found');
}

# Calls $claim with a guest's unused names until it succeeds: another host may be faster.
sub with_free_name($self, $vmid, $claim) {
    my $taken = $self->list;
    for my $suffix (map { "$vmid-disk-$_" } 0 .. MAX_DISKS_PER_GUEST - 1) {
        next if $taken->{"vm-$suffix"} || $taken->{"base-$suffix"};
        return "vm-$suffix" if $claim->("vm-$suffix");
    }
    die "guest $vmid has " . MAX_DISKS_PER_GUEST . " disks, which is the limit\n";
}

sub _create($self, $name, %request) {
    $request{image} = $self->_image($self->file($name));
    my @options = (once => 1, tolerate => 'exists', slow => exists($request{from}));
    return $self->_call(POST => '/v1/images', body => \%request, @options);
}

# QEMU mirrors only between disks of one size, so a size is rounded up no more than the volume's
# sectors require.
sub _round($self, $bytes) {
    die "a disk cannot have $bytes bytes\n" if $bytes <= 0 || $bytes > 2**62;
    my $sector = ceil($bytes) % 4096 ? $self->volume->{sectorSize} // 512 : 4096;
    return int(ceil($bytes / $sector)) * $sector;
}

# With $reserve, a named disk gets all its space now.
sub allocate($self, $vmid, $name, $bytes, $reserve = 0) {
    my $size = $self->_round($bytes);
    return $self->with_free_name($vmid, sub ($free) { $self->_create($free, size => $size) })
        if !length($name);
    die "illegal name '$name': it should be vm-$vmid-*\n" if $name !~ /^vm-\Q$vmid\E-/;
    return $name if $self->_create($name, size => $size, $reserve ? (thick => JSON::true) : ());
    # Proxmox asks for these names again if it died before it could record them. Of a reserved disk
    # one cannot tell whether it was written.
    my $old = !$reserve && $name =~ /^vm-\d+-(?:state-|fleece-|cloudinit)/ && $self->image($name);
    return $name if $old && $old->{size} == $size && !$old->{allocated} && !$old->{mapped};
    die "disk '$name' already exists\n";
}

sub clone($self, $name, $snapshot, $vmid) {
    my $from = $self->_image($self->file($name, $snapshot));
    return $self->with_free_name($vmid, sub ($free) { $self->_create($free, from => $from) });
}

# Returns the new size, which is never less than the old one.
sub grow($self, $name, $bytes) {
    my $body = { size => $self->_round($bytes), growOnly => JSON::true };
    my $url = $self->_url($self->file($name));
    my $size = $self->_call(PATCH => $url, body => $body)->{size};
    die "disk '$name' has $size bytes and cannot shrink\n" if $size > $body->{size};
    return $size;
}

# Returns false if the new name is taken.
sub rename_to($self, $name, $new) {
    $self->delete_snapshot($name, PROBE);
    my @snapshots = sort keys $self->snapshots($name)->%*; # their names depend on the disk's
    die "disk '$name' cannot be renamed while it has snapshots: @snapshots\n" if @snapshots;
    my @options = (body => { name => $self->_image($self->file($new)) }, tolerate => 'exists');
    return $self->_call(PATCH => $self->_url($self->file($name)), once => 1, @options);
}

sub make_template($self, $name) {
    my $base = $name =~ s/^vm-/base-/r;
    die "disk '$name' is a template already\n" if $base eq $name;
    return $base if !$self->find($name) && $self->find($base); # an earlier try got that far
    return $self->rename_to($name, $base) ? $base : die "disk '$base' already exists\n";
}

# The image goes last, so that a disk stays listed until nothing of it is left.
sub free($self, $name) {
    $self->_delete_snapshot($name, $_->{name}) for $self->_own_snapshots($name);
    my $url = $self->_url($self->file($name));
    $self->_call(DELETE => "$url?force=true", once => 1, tolerate => 'not-found');
}

# Omits the snapshots of Lunar's schedules, backups and administrators.
sub _own_snapshots($self, $name) {
    my $url = $self->_url($self->file($name)) . '/snapshots';
    my $all = $self->_call(GET => $url);
    return grep { $_->{name} =~ /^pve\.[\w-]+\.[\da-f]{16}(?:\Q${\CONFIRMED}\E)?\z/ } @$all;
}

# Returns a disk's snapshots by Proxmox's names.
sub snapshots($self, $name) {
    return { map { (split(/\./, $_->{name}))[1] => $_ } $self->_own_snapshots($name) };
}

sub _take($self, $name, $snapshot, $suffix = '') {
    my $body = {
        images => [$self->_image($self->file($name))],
        name => $self->_snapshot_name($name, $snapshot) . $suffix,
        no_hooks => JSON::true, # Proxmox has frozen the guest
    };
    return $self->_call(POST => '/v1/snapshots', body => $body, once => 1, tolerate => 'exists');
}

sub _unchanged_since($self, $name, $snapshot) {
    my ($from, $to) = map { $self->_snapshot_name($name, $_) } $snapshot, PROBE;
    my $path = uri_escape($self->_path($self->file($name)));
    $self->_delete_snapshot($name, $to);
    $self->_take($name, PROBE);
    my $diff = $self->_call(GET => "/v1/snapshots/$self->{volume}/diff?path=$path&from=$from&to=$to");
    my %size = map { $_->{name} => $_->{size} } $self->_own_snapshots($name);
    $self->_delete_snapshot($name, $to);
    return !$diff->{bytes} && $size{$from} == $size{$to};
}

# Returns at the instant of the snapshot, for Proxmox pauses the guest meanwhile. One of that name is
# never replaced: another guest that shares the disk may own it.
sub snapshot($self, $name, $snapshot) {
    return if $self->_take($name, $snapshot);
    $self->_unchanged_since($name, $snapshot)
        or die "disk '$name' already has a snapshot '$snapshot' with other content\n";
    $self->_delete_snapshot($name, $self->_snapshot_name($name, $snapshot) . CONFIRMED);
    $self->_take($name, $snapshot, CONFIRMED);
}

# Fails unless the disk has the snapshot that Proxmox began at $snaptime, which may be undef. Snapshots stay
# at the site that took them, so after a failback the name may belong to an older snapshot.
sub check_snapshot($self, $name, $snapshot, $snaptime = undef) {
    my $stored = $self->_snapshot_name($name, $snapshot);
    my %taken = map { $_->{name} => seconds_of($_->{taken}) } $self->_own_snapshots($name);
    die "disk '$name' has no snapshot '$snapshot'\n" if !exists($taken{$stored});
    return if !$snaptime;
    my $skew = $self->{client}->server_time - time;
    my ($first, $last) = map { $_ - $skew } $taken{$stored}, max($taken{$stored}, $taken{ $stored . CONFIRMED } // 0);
    return if $last >= $snaptime - EARLY_SECONDS && $first <= $snaptime + LATE_SECONDS;
    die "snapshot '$snapshot' of disk '$name' is from " . localtime($first) . ", but the guest's snapshot is from "
        . localtime($snaptime) . ", and may be at another site. If only a clock was wrong, set the snapshot's "
        . "snaptime to $first in the guest's configuration\n";
}

sub rollback($self, $name, $snapshot) {
    my $url = "/v1/snapshots/$self->{volume}/" . $self->_snapshot_name($name, $snapshot);
    my $body = { path => $self->_path($self->file($name)), force => JSON::true };
    $self->_call(POST => "$url/revert", body => $body, once => 1, slow => 1);
}

sub delete_snapshot($self, $name, $snapshot) {
    my $stored = $self->_snapshot_name($name, $snapshot);
    $self->_delete_snapshot($name, $_) for $stored . CONFIRMED, $stored;
}

sub _delete_snapshot($self, $name, $stored) {
    my $query = 'force=true&path=' . uri_escape($self->_path($self->file($name)));
    $self->_call(DELETE => "/v1/snapshots/$self->{volume}/$stored?$query", tolerate => 'not-found');
}

# Writes Proxmox's format raw+size: the size in 8 bytes, little-endian, and then the content.
sub export_to($self, $fh, $name, $snapshot) {
    my $write = sub ($bytes) {
        while (length($bytes)) {
            my $n = syswrite($fh, $bytes) // ($!{EINTR} ? 0 : die "export: cannot write: $!\n");
            substr($bytes, 0, $n, '');
        }
    };
    my $url = $self->_url($self->file($name, $snapshot), 'downloads');
    $self->{client}->download($url, sub ($size) { $write->(pack('Q<', $size)) }, $write);
}

# Reads raw+size. The disk appears only when it is complete.
sub import_from($self, $fh, $name, $may_rename) {
    my (undef, $vmid, $is_base) = parse_name($name);
    if ($self->find($name)) {
        die "disk '$name' already exists\n" if !$may_rename;
        $name = $self->with_free_name($vmid, sub ($) { 1 });
        $name =~ s/^vm-/base-/ if $is_base;
    }
    my $header = '';
    while (length($header) < 8) {
        sysread($fh, $header, 8 - length($header), length($header))
            or die "import: the stream ends before its size\n";
    }
    my $size = unpack('Q<', $header);
    die "import: the stream does not begin with a size, as raw+size does\n" if !$size || $size >> 60;
    my $url = $self->_url($self->file($name), 'uploads');
    $self->{client}->upload("$url?size=$size&format=raw", $fh, $size);
    return $name;
}

# These values go into command lines and QEMU's options.
my sub checked($attachment) {
    my ($target, $naa, $portals) = $attachment->@{qw(target naa portals)};
    PVE::Storage::Custom::Lunar::Client::fail(
        'the node names no usable target; do the versions of lunard and lunar-proxmox match?')
        if ($target // '') !~ /^iqn\.[\w.:-]+\z/a
        || ($naa // '') =~ /[^\da-f]/a
        || !@{ $portals // [] }
        || grep { !/^[\w\[][\w.:%\]-]*:\d+\z/a } @$portals;
    return $attachment;
}

# Returns the attachments by file.
sub attachments($self) {
    my $prefix = $self->_image('');
    my $all = $self->_call(GET => "/v1/volumes/$self->{volume}/attachments");
    my %found = map { $_->{image} =~ m{^\Q$prefix\E([^/]+)\z} ? ("$1" => $_) : () } @$all;
    return { %found{ grep { eval { checked($found{$_}); name_of($_); 1 } } keys %found } };
}

sub attachment($self, $file, @options) {
    return checked($self->_call(GET => $self->_url($file) . '/attachment', @options));
}

sub attach($self, $file, $host) {
    return checked($self->_call(POST => $self->_url($file) . '/attachment', body => $host, busy => 0));
}

sub _detach_url($self, $file, $initiator) {
    return $self->_url($file) . '/attachment?initiator=' . uri_escape(bytes_of($initiator));
}

# Ends the host's sessions.
sub detach($self, $file, $initiator) {
    return $self->_call(DELETE => $self->_detach_url($file, $initiator));
}

# Returns false if the host still has a session after $seconds.
sub detach_idle($self, $file, $initiator, $seconds) {
    my $url = $self->_detach_url($file, $initiator) . '&ifIdle=true';
    return $self->_call(DELETE => $url, busy => $seconds, tolerate => 'busy');
}

1;
