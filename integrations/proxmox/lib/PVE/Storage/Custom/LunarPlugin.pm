# SPDX-License-Identifier: AGPL-3.0-or-later
#
# The storage type "lunar" of Proxmox VE 8 and 9. This file adapts Proxmox's interface to the
# modules in Lunar/. Later versions of that interface append arguments, so each method accepts more.
package PVE::Storage::Custom::LunarPlugin;

use v5.36;

use Digest::SHA qw(sha256_hex);
use File::Path qw(remove_tree);
use List::Util qw(min);

use PVE::Cluster;
use PVE::INotify;
use PVE::RESTEnvironment;

use PVE::Storage::Custom::Lunar::Client;
use PVE::Storage::Custom::Lunar::CopyGuard;
use PVE::Storage::Custom::Lunar::Disks;
use PVE::Storage::Custom::Lunar::Guests;
use PVE::Storage::Custom::Lunar::Host;
use PVE::Storage::Custom::Lunar::Portals;
use PVE::Storage::Custom::Lunar::Roster;
use PVE::Storage::Custom::Lunar::Secrets;
use PVE::Storage::Custom::Lunar::Sweep;
use PVE::Storage::Custom::Lunar::System qw(read_file);

use base qw(PVE::Storage::Plugin);

use constant {
    FIRST_API_OF_9 => 12,
    NEWEST_API => 15,
    STATUS_SECONDS => 5, # pvestatd asks all storages in turn
    WARNING_SECONDS => 3600, # between a daemon's warnings of its token's expiry
    SECRETS_DIR => '/etc/pve/priv/storage',
    CLUSTER_CA => '/etc/pve/pve-root-ca.pem', # the nodes of a cluster share it, and a single node has one too
    STREAM_FORMAT => 'raw+size',
};

push @PVE::Storage::Plugin::SHARED_STORAGE, 'lunar';

sub api(@) { min(PVE::Storage::APIVER(), NEWEST_API) }
sub type(@) { 'lunar' }

sub plugindata(@) {
    return {
        content => [{ images => 1, rootdir => 1, none => 1 }, { images => 1 }],
        format => [{ raw => 1 }, 'raw'],
        'sensitive-properties' => { password => 1, 'lunar-chap-secret' => 1 },
    };
}

# All plugins share one set of property names.
sub properties(@) {
    return {
        'lunar-servers' => {
            description => 'The remote API of the Lunar nodes: HOST[:PORT], separated by commas.',
            type => 'string',
        },
        'lunar-fingerprint' => {
            description => "The fingerprint that 'lunarctl token create' prints.",
            type => 'string',
        },
        'lunar-volume' => { description => 'The Lunar volume.', type => 'string' },
        'lunar-folder' => {
            description => "The disks' folder on the volume. The default is the storage's ID.",
            type => 'string',
        },
        'lunar-take-over' => {
            description => 'Take the folder from another Proxmox cluster now. This option is not stored.',
            type => 'boolean',
        },
        'lunar-initiator' => {
            description => "Use the host's iSCSI initiator with multipath, or QEMU's own.",
            type => 'string',
            enum => [qw(host qemu)],
            default => 'host',
        },
        'lunar-subnets' => {
            description => 'Use only the portals in these subnets: ADDRESS/LENGTH, separated by commas.',
            type => 'string',
        },
        'lunar-chap-secret' => {
            description => "The secret that the host's initiator proves, or 'autogen' for a random one.",
            type => 'string',
        },
    };
}

sub options(@) {
    return {
        'lunar-servers' => {},
        'lunar-volume' => {},
        'lunar-folder' => { optional => 1 },
        'lunar-take-over' => { optional => 1 },
        map { $_ => { optional => 1 } }
            qw(lunar-fingerprint lunar-initiator lunar-subnets lunar-chap-secret),
        qw(password nodes disable content format bwlimit),
    };
}

my sub untainted_id($storeid) { $storeid =~ /^(\w[\w.-]*)\z/ ? "$1" : die "bad storage ID\n" }
my sub secrets($storeid) { PVE::Storage::Custom::Lunar::Secrets->new(SECRETS_DIR, untainted_id($storeid)) }
my sub dismissals($storeid) { SECRETS_DIR . '/' . untainted_id($storeid) . '.dismissed' }
my sub uses_multipath($scfg) { ($scfg->{'lunar-initiator'} // 'host') eq 'host' }

my sub disks($storeid, $scfg, %options) {
    $options{token} //= secrets($storeid)->token;
    @options{qw(servers fingerprint)} = ($scfg->{'lunar-servers'}, $scfg->{'lunar-fingerprint'});
    return PVE::Storage::Custom::Lunar::Disks->new(
        PVE::Storage::Custom::Lunar::Client->new(%options),
        $scfg->{'lunar-volume'},
        $scfg->{'lunar-folder'} // $storeid,
    );
}

my sub host_and_disks($storeid, $scfg, %options) {
    my $disks = disks($storeid, $scfg, %options);
    my $members = PVE::Cluster::get_members() // {};
    my %online = map { $_ => $members->{$_}{online} // 0 } keys %$members;
    my $host = PVE::Storage::Custom::Lunar::Host->new(
        disks => $disks,
        name => PVE::INotify::nodename(),
        state_dir => '/run/lunar-proxmox/' . untainted_id($storeid),
        shared_dir => dismissals($storeid),
        multipath => uses_multipath($scfg),
        in_task => PVE::RESTEnvironment->is_worker,
        subnets => $scfg->{'lunar-subnets'},
        secrets => secrets($storeid),
        online => PVE::Cluster::check_cfs_quorum(1) ? \%online : undef,
    );
    return ($host, $disks);
}

my sub cluster_id() {
    return substr(sha256_hex(read_file(CLUSTER_CA) || die 'cannot read ' . CLUSTER_CA . "\n"), 0, 16);
}

# Returns the storage's Disks, unless its folder belongs to another Proxmox cluster.
my sub own_disks($storeid, $scfg) {
    my $disks = disks($storeid, $scfg);
    $disks->claim(cluster_id());
    return $disks;
}

my sub host_and_own_disks($storeid, $scfg) {
    my ($host, $disks) = host_and_disks($storeid, $scfg);
    $disks->claim(cluster_id());
    return ($host, $disks);
}

my sub snaptime($storeid, $volname, $snapname) {
    return scalar PVE::Storage::Custom::Lunar::Guests->new->snaptime("$storeid:$volname", $snapname);
}

# Refuses a snapshot that only has the name of a guest's snapshot. $snapname may be undef.
my sub check_snaptime($disks, $storeid, $volname, $snapname) {
    my $snaptime = $snapname && snaptime($storeid, $volname, $snapname);
    $disks->check_snapshot($volname, $snapname, $snaptime) if $snaptime;
}

# Detaches all hosts from a disk and its snapshots, and returns the storage's Disks.
my sub released($storeid, $scfg, $volname) {
    my $incomplete = PVE::Storage::Custom::Lunar::CopyGuard::finish("$storeid:$volname");
    die $incomplete if $incomplete;
    my ($host, $disks) = host_and_own_disks($storeid, $scfg);
    $host->release_with_snapshots($disks->file($volname));
    return $disks;
}

# Checks a storage's new settings, and then stores its secrets. One that is undef is deleted.
my sub configure($storeid, $scfg, $is_new, %sensitive) {
    my $take_over = delete $scfg->{'lunar-take-over'};
    die "lunar-chap-secret needs Proxmox VE 8.4 or later, which keeps it out of storage.cfg\n"
        if exists($scfg->{'lunar-chap-secret'});
    my $secrets = secrets($storeid);
    my $token = PVE::Storage::Custom::Lunar::Client::parse_token(
        exists($sensitive{password}) ? $sensitive{password} : $secrets->token);
    my $given = $sensitive{'lunar-chap-secret'};
    my $secret = defined($given) ? PVE::Storage::Custom::Lunar::Secrets::parse_chap_secret($given) : undef;
    die "CHAP needs lunar-initiator host: Proxmox gives QEMU no secret\n"
        if !uses_multipath($scfg) && (exists($sensitive{'lunar-chap-secret'}) ? $secret : $secrets->chosen_chap);
    PVE::Storage::Custom::Lunar::Portals->new($scfg->{'lunar-subnets'});

    my $disks = disks($storeid, $scfg, token => $token, timeout => STATUS_SECONDS);
    my $used_here = !$scfg->{disable} && (!$scfg->{nodes} || $scfg->{nodes}{ PVE::INotify::nodename() });
    $disks->check if $used_here && ($secret || exists($sensitive{password}));
    disks($storeid, $scfg, token => $token)->claim(cluster_id(), 1) if $take_over;
    $disks->claim(cluster_id()) if $used_here && $is_new && !$disks->standby_of;
    $secrets->set_token($token) if exists($sensitive{password});
    $secrets->set_chap($secret) if exists($sensitive{'lunar-chap-secret'});
}

my sub same_cluster($new, $old) {
    my $marks = sub ($scfg) { map { split(/[\s,]+/, $_ // '') } $scfg->@{qw(lunar-servers lunar-fingerprint)} };
    my %known = map { $_ => 1 } $marks->($old);
    return scalar(grep { $known{$_} } $marks->($new));
}

sub on_add_hook($class, $storeid, $scfg, %sensitive) {
    configure($storeid, $scfg, 1, password => undef, 'lunar-chap-secret' => undef, %sensitive);
    return;
}

sub on_update_hook($class, $storeid, $update, %sensitive) {
    return $class->on_update_hook_full($storeid, PVE::Storage::config()->{ids}{$storeid}, $update, [], \%sensitive);
}

sub on_update_hook_full($class, $storeid, $old, $update, $deleted, $sensitive, @) {
    my $scfg = { %$old, %$update };
    delete $scfg->@{ @{ $deleted // [] } };
    # A failover changes the servers too, and the old site may be gone.
    die "lunar-folder cannot change while disks of the storage are active: stop their guests\n"
        if ($scfg->{'lunar-folder'} // $storeid) ne ($old->{'lunar-folder'} // $storeid)
        && same_cluster($scfg, $old)
        && disks($storeid, $old)->attachments->%*;
    configure($storeid, $scfg, 0, %$sensitive) if %$sensitive || grep { /^lunar-/ } keys %$update;
    delete $update->{'lunar-take-over'};
    secrets($storeid)->decline_default_chap if exists($sensitive->{'lunar-chap-secret'});
    return;
}

sub on_delete_hook($class, $storeid, @) {
    secrets($storeid)->remove;
    remove_tree(dismissals($storeid));
    PVE::Storage::Custom::Lunar::Roster->new->forget_storage(untainted_id($storeid));
    return;
}

# Lunar decides races itself. Proxmox's lock would make concurrent tasks time out, and would outlast
# a dead node by two minutes.
sub cluster_lock_storage($class, $storeid, $shared, $timeout, $code, @arguments) {
    PVE::Cluster::check_cfs_quorum();
    return scalar $code->(@arguments);
}

# Proxmox calls this before it pauses a guest or begins a task, so an outage must show here, and soon.
sub activate_storage($class, $storeid, $scfg, @) {
    state %warned_at;
    my $warning = disks($storeid, $scfg)->expiry_warning or return 1;
    return 1 if time - ($warned_at{"$$ $storeid"} // 0) < WARNING_SECONDS;
    $warned_at{"$$ $storeid"} = time;
    warn "storage '$storeid': $warning; set a new one with 'pvesm set $storeid --password'\n";
    return 1;
}

sub deactivate_storage(@) { 1 }

sub status($class, $storeid, $scfg, @) {
    my ($host, $disks) = host_and_disks($storeid, $scfg, timeout => STATUS_SECONDS);
    my ($size, $free, $reason) = $disks->volume->@{qw(size free reason)};
    die "storage '$storeid' is not available: " . ($reason // 'no coordinator') . "\n" if !$size;
    eval { PVE::Storage::Custom::Lunar::Sweep::run($host); 1 } or warn "storage '$storeid': $@";
    eval { # /etc/pve is read-only without a quorum
        my $roster = PVE::Storage::Custom::Lunar::Roster->new;
        $roster->note_storage(untainted_id($storeid));
        $roster->note_node(PVE::INotify::nodename() =~ /^([\w.-]+)\z/, $host->initiator);
    };
    $disks->claim(cluster_id()) if !$disks->has_claim_of(cluster_id()); # a listing is too slow for every poll
    return ($size, $free, $size - $free, 1);
}

# A linked clone does not depend on its template, so its name does not include the template's.
sub parse_volname($class, $volname, @) {
    my ($name, $vmid, $is_base) = PVE::Storage::Custom::Lunar::Disks::parse_name($volname);
    return ('images', $name, $vmid, undef, undef, $is_base, 'raw');
}

my %features = (
    current => [qw(copy sparseinit snapshot template rename)],
    base => [qw(copy sparseinit clone)],
    snapshot => [qw(copy clone)],
);

sub volume_has_feature($class, $scfg, $feature, $storeid, $volname, $snapname = undef, @) {
    my $kind = $snapname ? 'snapshot' : ($class->parse_volname($volname))[5] ? 'base' : 'current';
    return (grep { $_ eq $feature } $features{$kind}->@*) ? 1 : undef;
}

sub list_images($class, $storeid, $scfg, $vmid = undef, $vollist = undef, @) {
    my ($images, @found) = (own_disks($storeid, $scfg)->list);
    for my $name (sort keys %$images) {
        my ($volid, $guest) = ("$storeid:$name", ($class->parse_volname($name))[2]);
        next if $vollist ? !grep { $_ eq $volid } @$vollist : defined($vmid) && $guest ne $vmid;
        my ($size, $used) = $images->{$name}->@{qw(size allocated)};
        push @found, { volid => $volid, vmid => $guest, format => 'raw', size => $size, used => $used };
    }
    return \@found;
}

sub volume_size_info($class, $scfg, $storeid, $volname, $timeout = undef, @) {
    my $image = disks($storeid, $scfg, timeout => $timeout || undef)->image($volname);
    return wantarray ? ($image->{size}, 'raw', $image->{allocated}, undef) : $image->{size};
}

sub alloc_image($class, $storeid, $scfg, $vmid, $format, $name, $kib, @) {
    die "unsupported format '$format': Lunar's disks are raw\n" if $format ne 'raw';
    my ($host, $disks) = host_and_own_disks($storeid, $scfg);
    if (length($name)) {
        # QEMU writes saved state, and in Proxmox VE 8 fleecing, through the cache and never syncs it.
        # No later check could undo what follows, so the space must be there.
        my $cached = $name =~ /^vm-\d+-state-/ || $name =~ /^vm-\d+-fleece-/ && api() < FIRST_API_OF_9;
        return $disks->allocate($vmid, $name, $kib * 1024, $cached && uses_multipath($scfg));
    }
    my $allocate = sub { "$storeid:" . $disks->allocate($vmid, undef, $kib * 1024) };
    return PVE::Storage::Custom::Lunar::CopyGuard::expect($allocate, $host->%{qw(guests in_task)}) =~ s/^[^:]*://r;
}

sub clone_image($class, $scfg, $storeid, $volname, $vmid, $snapname = undef, @) {
    my $disks = own_disks($storeid, $scfg);
    check_snaptime($disks, $storeid, $volname, $snapname);
    return $disks->clone($volname, $snapname, $vmid);
}

sub create_base($class, $storeid, $scfg, $volname, @) {
    return released($storeid, $scfg, $volname)->make_template($volname);
}

sub free_image($class, $storeid, $scfg, $volname, @) {
    PVE::Storage::Custom::Lunar::CopyGuard::forget("$storeid:$volname");
    released($storeid, $scfg, $volname)->free($volname);
    return undef;
}

sub rename_volume($class, $scfg, $storeid, $volname, $vmid, $name = undef, @) {
    my $disks = released($storeid, $scfg, $volname);
    my $rename = sub ($new) { $disks->rename_to($volname, $new) };
    return "$storeid:" . $disks->with_free_name($vmid, $rename) if !$name;
    return $rename->($name) ? "$storeid:$name" : die "disk '$name' already exists\n";
}

# QEMU cannot grow a LUN, so this is done for a running guest too.
sub volume_resize($class, $scfg, $storeid, $volname, $bytes, $running = 0, $snapname = undef, @) {
    die "a snapshot cannot be resized\n" if $snapname;
    my ($host, $disks) = host_and_own_disks($storeid, $scfg);
    $host->resized($disks->file($volname), $disks->grow($volname, $bytes));
    return undef;
}

sub volume_snapshot($class, $scfg, $storeid, $volname, $snapname, @) {
    own_disks($storeid, $scfg)->snapshot($volname, $snapname);
    return undef;
}

# A container's file system has writes in the host's cache.
sub volume_snapshot_needs_fsfreeze(@) { 1 }

sub volume_rollback_is_possible($class, $scfg, $storeid, $volname, $snapname, @) {
    own_disks($storeid, $scfg)->check_snapshot($volname, $snapname, snaptime($storeid, $volname, $snapname));
    return 1;
}

sub volume_snapshot_rollback($class, $scfg, $storeid, $volname, $snapname, @) {
    my ($host, $disks) = host_and_own_disks($storeid, $scfg);
    check_snaptime($disks, $storeid, $volname, $snapname);
    $host->release($disks->file($volname));
    $disks->rollback($volname, $snapname);
    return undef;
}

sub volume_snapshot_delete($class, $scfg, $storeid, $volname, $snapname, @) {
    my ($host, $disks) = host_and_own_disks($storeid, $scfg);
    $host->release($disks->file($volname, $snapname));
    $disks->delete_snapshot($volname, $snapname);
    return undef;
}

sub path($class, $scfg, $volname, $storeid, $snapname = undef, @) {
    my ($host, $disks) = host_and_disks($storeid, $scfg);
    my $path = $host->path($disks->file($volname, $snapname));
    return wantarray ? ($path, ($class->parse_volname($volname))[2], 'images') : $path;
}

sub qemu_blockdev_options($class, $scfg, $storeid, $volname, $machine = undef, $options = undef, @) {
    my ($host, $disks) = host_and_disks($storeid, $scfg);
    return $host->blockdev($disks->file($volname, $options->{'snapshot-name'}));
}

sub activate_volume($class, $storeid, $scfg, $volname, $snapname = undef, @) {
    my ($host, $disks) = host_and_own_disks($storeid, $scfg);
    check_snaptime($disks, $storeid, $volname, $snapname);
    my $file = $disks->file($volname, $snapname);
    $host->activate($file);
    PVE::Storage::Custom::Lunar::CopyGuard::watch("$storeid:$volname", $host->device($file))
        if uses_multipath($scfg) && !$snapname;
    return 1;
}

# Proxmox does not count activations: a parallel clone or another guest may still use the disk. And
# it skips the rest of a stopped guest's cleanup if this fails, so Lunar's absence is only a warning.
sub deactivate_volume($class, $storeid, $scfg, $volname, $snapname = undef, @) {
    my $incomplete = !$snapname && PVE::Storage::Custom::Lunar::CopyGuard::finish("$storeid:$volname");
    my ($host, $disks) = host_and_disks($storeid, $scfg);
    my $unused = eval { $host->deactivate($disks->file($volname, $snapname)) ? 1 : 0 };
    if (!defined($unused)) {
        my $cause = PVE::Storage::Custom::Lunar::Client::failure_text($@) // die $@;
        warn "Lunar is told later that this node has deactivated disk '$volname': $cause\n";
    } elsif (!$unused) {
        warn "disk '$volname' is still in use on this node and stays active\n";
    }
    return $incomplete ? die $incomplete : 1;
}

# Containers and swtpm need a device, whichever initiator QEMU uses. deactivate_volume removes it.
sub map_volume($class, $storeid, $scfg, $volname, $snapname = undef, @) {
    my ($host, $disks) = host_and_own_disks($storeid, $scfg);
    check_snaptime($disks, $storeid, $volname, $snapname);
    my $file = $disks->file($volname, $snapname);
    $host->activate($file, 1);
    my $multipath = $host->multipath_of($file);
    my $counters = sub { $multipath->counters };
    PVE::Storage::Custom::Lunar::CopyGuard::watch("$storeid:$volname", $host->device($file), $counters) if !$snapname;
    return $host->device($file);
}

sub volume_export_formats($class, $scfg, $storeid, $volname, $snapname, $base, $with_snapshots, @) {
    return defined($base) || $with_snapshots ? () : (STREAM_FORMAT);
}

sub volume_import_formats($class, @arguments) { $class->volume_export_formats(@arguments) }

my sub check_stream($format, $base, $with_snapshots) {
    die 'Lunar exports and imports only ' . STREAM_FORMAT . ", without snapshots or increments\n"
        if $format ne STREAM_FORMAT || defined($base) || $with_snapshots;
}

sub volume_export($class, $scfg, $storeid, $fh, $volname, $format, $snapname, $base, $all, @) {
    check_stream($format, $base, $all);
    my $disks = own_disks($storeid, $scfg);
    check_snaptime($disks, $storeid, $volname, $snapname);
    $disks->export_to($fh, $volname, $snapname);
    return;
}

sub volume_import($class, $scfg, $storeid, $fh, $volname, $format, $, $base, $all, $rename = 0, @) {
    check_stream($format, $base, $all);
    return "$storeid:" . own_disks($storeid, $scfg)->import_from($fh, $volname, $rename);
}

1;
