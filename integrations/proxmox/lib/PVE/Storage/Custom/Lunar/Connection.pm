# SPDX-License-Identifier: AGPL-3.0-or-later
#
# An HTTPS connection to one Lunar node. A failure of the network dies with a NetworkError, so that
# callers can tell it from the exceptions that Proxmox's signal handlers throw.
package PVE::Storage::Custom::Lunar::Connection;

use v5.36;

use IO::Select;
use IO::Socket::SSL;
use IO::Socket::SSL::Utils qw(PEM_cert2string PEM_string2cert);
use Net::HTTPS;
use Socket qw(IPPROTO_TCP SOL_SOCKET SO_KEEPALIVE TCP_KEEPCNT TCP_KEEPIDLE TCP_KEEPINTVL);

use constant {
    NetworkError => __PACKAGE__ . '::NetworkError',
    CONNECT_SECONDS => 3,
    READ_BYTES => 1 << 16,
};

my %authorities; # pinned certificates that have issued a node's, by fingerprint

my sub fail($text, %details) {
    die bless { text => $text =~ s/(?: at \S+ line \d+.*)?\n\z//sr, %details }, NetworkError;
}

my sub dial($server, %tls) {
    local $IO::Socket::SSL::SSL_ERROR = '';
    my $socket = Net::HTTPS->new(
        Host => $server,
        Timeout => CONNECT_SECONDS,
        KeepAlive => 1,
        PeerHTTPVersion => '1.1',
        SSL_verify_mode => SSL_VERIFY_PEER,
        SSL_verifycn_scheme => 'http',
        %tls,
    );
    return $socket if $socket;
    my $reason = "$IO::Socket::SSL::SSL_ERROR";
    fail("its certificate is not trusted: check lunar-fingerprint ($reason)", permanent => 1)
        if $reason =~ /verif/;
    fail("$!" || $reason || "$@");
}

# A pin is the fingerprint of the node's certificate or of its issuer. Anybody can send a copy of
# the issuer, so a second handshake verifies the chain with it as the only authority.
my sub dial_pinned($server, $pins) {
    my $issuer = @$pins == 1 && $authorities{ $pins->[0] };
    if (!$issuer) {
        my $socket = dial($server, SSL_verify_mode => SSL_VERIFY_NONE, SSL_verifycn_scheme => 'none');
        my $pin_of = sub ($certificate) {
            my $sum = unpack('H*', $socket->get_fingerprint_bin('sha256', $certificate));
            return (grep { $_ eq $sum } @$pins)[0];
        };
        my ($own, @chain) = $socket->peer_certificates;
        return $socket if $own && $pin_of->($own);
        my ($pinned) = grep { $pin_of->($_) } @chain;
        fail('its certificate does not match lunar-fingerprint', permanent => 1) if !$pinned;
        $issuer = $authorities{ $pin_of->($pinned) } //= PEM_string2cert(PEM_cert2string($pinned));
    }
    # Lunar's own authority signs only for the nodes of one cluster, so any host name will do.
    my $subject = Net::SSLeay::X509_NAME_oneline(Net::SSLeay::X509_get_subject_name($issuer));
    my $scheme = $subject =~ m{/CN=Lunar cluster } ? 'none' : 'http';
    return dial($server, SSL_ca => [$issuer], SSL_verifycn_scheme => $scheme);
}

# Without pins, the system's authorities apply. $seconds bounds each wait for the node.
sub new($class, $server, $pins, $seconds) {
    my $socket = @$pins ? dial_pinned($server, $pins) : dial($server);
    $socket->blocking(0);
    $socket->timeout($seconds);
    # A node that has lost power is noticed after 20 s, long before a slow one is given up.
    $socket->setsockopt(SOL_SOCKET, SO_KEEPALIVE, 1);
    $socket->setsockopt(IPPROTO_TCP, $_, 4) for TCP_KEEPIDLE, TCP_KEEPINTVL, TCP_KEEPCNT;
    return bless { socket => $socket }, $class;
}

sub set_timeout($self, $seconds) { $self->{socket}->timeout($seconds) }

sub send_head($self, $method, $path, @headers) {
    return $self->send_bytes($self->{socket}->format_request($method, $path, @headers));
}

# Returns false if the node has closed the connection. Its answer may say why.
sub send_bytes($self, $bytes) {
    my $socket = $self->{socket};
    for (my $sent = 0; $sent < length($bytes);) {
        my $n = $socket->syswrite($bytes, length($bytes) - $sent, $sent);
        $sent += $n, next if $n;
        return 0 if !$!{EAGAIN} && !$!{EINTR};
        IO::Select->new($socket)->can_write($socket->timeout) or $!{EINTR} or fail('write timeout');
    }
    return 1;
}

# Net::HTTP's own exceptions end with a source position, and those of signal handlers do not.
my sub reading($code) {
    my @result;
    eval { @result = $code->(); 1 } and return @result;
    $@ =~ m{ at \S*Net/HTTP} ? fail($@) : die $@;
}

# Returns the status.
sub read_head($self) {
    my ($status, undef, %headers) = reading(sub { $self->{socket}->read_response_headers });
    $self->{headers} = { map { (lc($_), $headers{$_}) } keys %headers };
    return $status;
}

sub header($self, $name) { $self->{headers}{$name} }

# Passes the body to $sink in pieces, and fails if it is incomplete.
sub read_body($self, $sink) {
    my ($total, $piece) = (0, '');
    while (1) {
        my ($n) = reading(sub { scalar $self->{socket}->read_entity_body($piece, READ_BYTES) });
        next if !defined($n) && ($!{EAGAIN} || $!{EINTR});
        fail("the answer broke off: $!") if !defined($n);
        last if $n == 0;
        $total += length($piece);
        $sink->($piece);
    }
    fail("the answer broke off after $total bytes") if $total < ($self->header('content-length') // 0);
}

1;
