# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Chooses among the portals that Lunar offers.
package PVE::Storage::Custom::Lunar::Portals;

use v5.36;

use IO::Select;
use IO::Socket::IP;
use List::Util qw(any max);
use Socket qw(AF_INET AF_INET6 SOCK_STREAM getaddrinfo inet_pton);

use PVE::Storage::Custom::Lunar::System qw(now);

use constant PROBE_SECONDS => 2;

# Returns an address as its family's letter and its bits, or undef.
my sub bits($address) {
    my $packed = inet_pton(AF_INET, $address) // inet_pton(AF_INET6, $address) // return undef;
    return (length($packed) == 4 ? 'a' : 'b') . unpack('B*', $packed);
}

# Takes the option lunar-subnets. Without it, all portals are used.
sub new($class, $subnets = undef) {
    my @prefixes = map {
        my ($address, $length) = m{^([\da-f:.]+)/(\d{1,3})\z}ai;
        my $bits = bits($address // '');
        die "lunar-subnets: '$_' is no subnet such as 192.0.2.0/24\n" if !$bits || $length >= length($bits);
        substr($bits, 0, 1 + $length);
    } grep { length } split(/[\s,;]+/, $subnets // '');
    return bless { prefixes => \@prefixes, answers => {} }, $class;
}

sub host_and_port($portal) { $portal =~ /^\[?(.*?)\]?:(\d+)\z/ }

# A portal may be advertised by a name.
my sub addresses($portal) {
    my (undef, @found) = getaddrinfo((host_and_port($portal))[0], '', { socktype => SOCK_STREAM });
    my $flags = Socket::NI_NUMERICHOST | Socket::NI_NUMERICSERV;
    return map { (Socket::getnameinfo($_->{addr}, $flags))[1] =~ s/%.*//r } @found;
}

sub _is_selected($self, $portal) {
    my @prefixes = $self->{prefixes}->@* or return 1;
    for my $bits (map { bits($_) // () } addresses($portal)) {
        return 1 if any { index($bits, $_) == 0 } @prefixes;
    }
    return 0;
}

# Returns an attachment's portals that lie in the subnets, or dies if there is none.
sub selected($self, $attachment) {
    my @offered = $attachment->{portals}->@*;
    my @selected = grep { $self->_is_selected($_) } @offered;
    return @selected if @selected;
    die "no portal that Lunar offers (@offered) lies in lunar-subnets; give the storage network the "
        . "role cluster-and-client with 'lunarctl network set'\n";
}

# Returns those that accept a connection. Each is asked once in the life of this object, and all at
# the same time, so that silent ones cost one wait.
sub answering($self, @portals) {
    my ($answers, $end) = ($self->{answers}, now() + PROBE_SECONDS);
    my %pending = map { $_ => scalar IO::Socket::IP->new(PeerAddr => $_, Blocking => 0) }
        grep { !exists($answers->{$_}) } @portals;
    $answers->{$_} = 0 for keys %pending;
    delete @pending{ grep { !$pending{$_} } keys %pending };
    while (%pending) {
        my @ready = IO::Select->new(values %pending)->can_write(max(0, $end - now())) or last;
        for my $portal (grep { my $socket = $pending{$_}; any { $_ == $socket } @ready } keys %pending) {
            my $connected = $pending{$portal}->connect;
            next if !$connected && $!{EINPROGRESS}; # it tries the name's next address
            $answers->{$portal} = $connected && $pending{$portal}->connected;
            delete $pending{$portal};
        }
    }
    return grep { $answers->{$_} } @portals;
}

# Connecting a datagram socket chooses the route and sends nothing.
my sub is_own($portal) {
    my $socket = IO::Socket::IP->new(PeerAddr => $portal, Proto => 'udp') or return 0;
    return $socket->sockhost eq $socket->peerhost;
}

# Returns the portal for an initiator that has one path: this host's own, if it is a Lunar node.
sub best($self, $attachment) {
    my @portals = $self->selected($attachment);
    for my $portal ((grep { is_own($_) } @portals), @portals) {
        return $portal if $self->answering($portal);
    }
    return $portals[0];
}

1;
