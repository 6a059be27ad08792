# SPDX-License-Identifier: AGPL-3.0-or-later
#
# agent.pl SOCKET [preload]: runs functions of PVE::Storage as pvedaemon does, in taint mode and each
# in a forked worker. A request is a line of JSON with Function and Args, without the configuration.
# With DieAt, the worker is killed after it has sent (odd) or finished (even) a call to Lunar.
use v5.36;

use IO::Socket::UNIX;
use JSON;

use PVE::RPCEnvironment;
use PVE::Storage;

sub die_at($step) {
    my $read_head = \&PVE::Storage::Custom::Lunar::Connection::read_head;
    no warnings qw(redefine once);
    *PVE::Storage::Custom::Lunar::Connection::read_head = sub (@arguments) {
        kill(KILL => $$) if --$step == 0;
        my $status = $read_head->(@arguments);
        kill(KILL => $$) if --$step == 0;
        return $status;
    };
}

sub serve($client) {
    my ($line) = (<$client> // '') =~ /(.+)/ or return;
    my ($request, %answer) = (decode_json($line));
    local $SIG{__WARN__} = sub ($text) { $answer{Warnings} .= $text };
    die_at($request->{DieAt}) if $request->{DieAt};
    eval {
        PVE::Cluster::cfs_update(1);
        my $function = PVE::Storage->can($request->{Function}) or die "no such function\n";
        $answer{Result} = $function->(PVE::Storage::config(), @{ $request->{Args} // [] });
    };
    print {$client} JSON->new->utf8->canonical->encode({ %answer, Error => "$@" });
}

%ENV = (PATH => '/run/bin:/usr/sbin:/usr/bin:/sbin:/bin');
if ($ARGV[1]) {
    require(__FILE__ =~ s/[^\/]+\z/preload.pl/r);
    Preload::start_server();
}
PVE::RPCEnvironment->init('cli')->set_user('root@pam');
my $listener = IO::Socket::UNIX->new(Local => $ARGV[0] =~ /(.*)/, Listen => 128) or die "listen: $!\n";
$SIG{CHLD} = 'IGNORE';
$SIG{TERM} = sub (@) { exit };
while (my $client = $listener->accept) {
    next if fork // die "fork: $!\n";
    $SIG{CHLD} = 'DEFAULT';
    serve($client);
    POSIX::_exit(0);
}
