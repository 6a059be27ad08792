# SPDX-License-Identifier: AGPL-3.0-or-later
#
# A storage's secrets, in the folder that Proxmox shares among its nodes and shows only to root:
#   ID.pw    the token
#   ID.chap  lines of "USER SECRET", the newest first; a first line "off" turns CHAP off
# A target keeps its CHAP user while any host is attached. Each secret has a user of its own, so a
# disk that was activated before a change still finds its secret, also on another node.
package PVE::Storage::Custom::Lunar::Secrets;

use v5.36;

use Digest::SHA qw(hmac_sha256_hex);
use File::Path qw(make_path);
use List::Util qw(first head);
use Net::SSLeay;

use PVE::Storage::Custom::Lunar::System qw(read_file replace_file);

use constant MAX_CHAP_SECRETS => 100;
use constant DEFAULT_USER_PREFIX => 'pve-00000000';

sub new($class, $folder, $storeid) { bless { folder => $folder, id => $storeid }, $class }

sub _path($self, $suffix) { "$self->{folder}/$self->{id}.$suffix" }

sub _write($self, $suffix, @lines) {
    make_path($self->{folder});
    replace_file($self->_path($suffix), join('', map { "$_\n" } @lines));
}

sub token($self) {
    return read_file($self->_path('pw'))
        || die "storage '$self->{id}' has no token; set it with 'pvesm set $self->{id} --password'\n";
}

sub set_token($self, $token) { $self->_write(pw => $token) }

my sub random_hex($bytes) {
    Net::SSLeay::RAND_bytes(my $random, $bytes) == 1 or die "no random bytes\n";
    return unpack('H*', $random);
}

# Returns the secret that a value of lunar-chap-secret stands for. It must fit open-iscsi's records.
sub parse_chap_secret($text) {
    return random_hex(16) if $text eq 'autogen';
    return "$1" if $text =~ m{^([\w.,:+/@%!-]{12,128})\z}a;
    die "lunar-chap-secret: give 'autogen', or 12 to 128 letters, digits and characters of _.,:+/\@%!-\n";
}

sub _chap_lines($self) { split(/\n/, read_file($self->_path('chap'))) }

my sub credentials($line) { ($line // '') =~ /^(\S+) (\S+)\z/ ? { user => "$1", secret => "$2" } : undef }

# Returns the credentials for new targets, or undef.
sub chap($self) { credentials(($self->_chap_lines)[0] // '') }

# Like chap, but only if an administrator has asked for them.
sub chosen_chap($self) {
    my $chap = $self->chap;
    return $chap && index($chap->{user}, DEFAULT_USER_PREFIX) != 0 ? $chap : undef;
}

# Like chap, but first generates a secret if none was ever set or turned off. It is derived from the token, so that
# nodes which do this at the same moment store the same secret.
sub chap_by_default($self) {
    if (!-e $self->_path('chap')) {
        my ($user, $secret) = map { hmac_sha256_hex("CHAP $_ $self->{id}", $self->token) } qw(user secret);
        $self->_write(chap => DEFAULT_USER_PREFIX . substr($user, 0, 8) . ' ' . substr($secret, 0, 32));
    }
    return $self->chap;
}

# Returns the credentials of a target's user, or undef if it has none or an administrator has set it.
sub chap_of($self, $user) {
    return undef if ($user // '') !~ /^pve-[\da-f]{16}\z/;
    return credentials(first { /^\Q$user\E / } $self->_chap_lines)
        // die "storage '$self->{id}' no longer has the secret of CHAP user $user; stop the disk's guest\n";
}

# Without a secret, CHAP is turned off.
sub set_chap($self, $secret) {
    return if ($secret // '') eq (($self->chap // {})->{secret} // '');
    my $line = defined($secret) ? 'pve-' . random_hex(8) . " $secret" : 'off';
    $self->_write(chap => head(MAX_CHAP_SECRETS, $line, grep { $_ ne 'off' } $self->_chap_lines));
}

# Keeps chap_by_default from generating a secret.
sub decline_default_chap($self) { $self->_write(chap => 'off') if !-e $self->_path('chap') }

sub remove($self) { unlink(map { $self->_path($_) } qw(pw chap)) }

1;
