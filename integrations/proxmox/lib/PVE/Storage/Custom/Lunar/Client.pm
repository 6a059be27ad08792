# SPDX-License-Identifier: AGPL-3.0-or-later
#
# Calls Lunar's remote API at whichever node answers. A client holds a connection, so it must not
# be used across a fork. Results are untainted, and failures die with a line for the task log.
package PVE::Storage::Custom::Lunar::Client;

use v5.36;

use JSON qw(decode_json encode_json);
use List::Util qw(min);
use Time::HiRes qw(sleep);
use Time::Local qw(timegm);

use PVE::Storage::Custom::Lunar::Connection;
use PVE::Storage::Custom::Lunar::System qw(now);

use constant {
    Connection => 'PVE::Storage::Custom::Lunar::Connection',
    DEFAULT_PORT => 9443,
    ANSWER_SECONDS => 300,
    SLOW_ANSWER_SECONDS => 3600, # to finish a snapshot of a fragmented image, and then to clone it
    RETRY_SECONDS => 60, # outlasts a change of coordinator
    BRIEF_SECONDS => 8, # outlasts an election in the database, or a restart of a single node
    OUTAGE_SECONDS => 30, # for so long after a failed call, the next one continues its wait
    BUSY_SECONDS => 15,
    MAX_PAUSE_SECONDS => 2,
    MAX_ANSWER_BYTES => 64 << 20,
    UPLOAD_BYTES => 1 << 20,
};

my %last_failure;

# Dies because of Lunar's answer or absence. Proxmox needs a string, so failure_text knows the error by its identity.
sub fail($text) {
    %last_failure = (text => $text, error => "Lunar: $text\n");
    die $last_failure{error};
}

# Returns the text of an error that comes from fail, or undef.
sub failure_text($error) { $error eq ($last_failure{error} // '') ? $last_failure{text} : undef }

my %failed_at; # by server, so that a daemon does not begin each call at a dead node
my %outages; # by the list of servers: since when calls fail, and when the last one did

sub parse_servers($text) {
    my @servers = map {
        my $server = s{^https://}{}ir =~ s{/\z}{}r =~ s/^([\da-f]*:[\da-f]*:[\da-f:.]*)\z/[$1]/ir;
        $server =~ /^([\w.-]+|\[[\da-f:.]+\])(?::(\d{1,5}))?\z/ai && ($2 // 1) < 65536
            or die "lunar-servers: '$_' is not of the form HOST or HOST:PORT\n";
        "$1:" . ($2 // DEFAULT_PORT);
    } grep { length } split(/[\s,;]+/, $text // '');
    return @servers ? \@servers : die "lunar-servers: name at least one node\n";
}

sub parse_pins($text) {
    my @pins = map {
        lc(s/[\s:]//gr) =~ /^(?:sha256)?(?:fingerprint=)?([\da-f]{64})\z/a
            or die "lunar-fingerprint: give the 64 digits that 'lunarctl token create' prints\n";
        "$1";
    } split(/,/, $text // '');
    return \@pins;
}

sub parse_token($text) {
    ($text // '') =~ /^(?:\xef\xbb\xbf|\x{feff})?\s*(lunar_[!-~]+)\s*\z/
        or die "the password must be a token of 'lunarctl token create', beginning with lunar_\n";
    return "$1";
}

# Takes servers, fingerprint and token. With a timeout, each node is tried once for so many seconds.
sub new($class, %options) {
    my $servers = parse_servers($options{servers});
    return bless {
        servers => [sort { ($failed_at{$a} // 0) <=> ($failed_at{$b} // 0) } @$servers],
        cluster => "@$servers",
        pins => parse_pins($options{fingerprint}),
        token => parse_token($options{token}),
        timeout => $options{timeout},
    }, $class;
}

# Calls $code with the connection. After a network error it returns a refusal with the code
# "unreachable" or "untrusted".
sub _connected($self, $code) {
    local $SIG{PIPE} = 'IGNORE';
    my $connection = delete $self->{connection};
    my $answer = eval {
        $connection //=
            Connection->new($self->{servers}[0], $self->{pins}, $self->{timeout} // ANSWER_SECONDS);
        $code->($connection);
    };
    if (!$answer) {
        die $@ if ref($@) ne Connection->NetworkError;
        return { code => $@->{permanent} ? 'untrusted' : 'unreachable', message => $@->{text} };
    }
    $self->{connection} = $connection;
    return $answer;
}

sub _send_head($self, $connection, @request) {
    return $connection->send_head(@request, Authorization => "Bearer $self->{token}");
}

# Returns { value } or the API's { code, message, hint }.
my sub read_answer($connection, $status) {
    my $text = '';
    $connection->read_body(sub ($piece) {
        fail("the answer is too long") if length($text .= $piece) > MAX_ANSWER_BYTES;
    });
    return { value => {} } if $status == 204;
    my ($untainted) = $text =~ /(.*)/s;
    my $value = eval { decode_json($untainted) };
    return { value => $value } if $status == 200 && ref($value);
    return $value if ref($value) eq 'HASH' && $value->{code} && $value->{message};
    return { code => 'unreachable', message => "HTTP status $status" } if $status >= 500;
    return {
        code => 'incompatible',
        message => "it does not offer the API that this plugin needs (HTTP status $status)",
        hint => 'check that this is the port of api.address, and that the versions of lunard and '
            . 'lunar-proxmox match',
    };
}

# Returns a refusal if the node is older than 0.8, and so may ignore parts of a request. It is asked
# once per connection, which an upgrade ends.
sub _too_old($self, $connection) {
    return undef if $connection->{supported};
    $self->_send_head($connection, GET => '/v1/version');
    my $answer = read_answer($connection, $connection->read_head);
    return $answer if $answer->{code};
    my ($node, $version, $features) = $answer->{value}->@{qw(node version features)};
    $connection->{supported} = grep { $_ eq 'copy-before-write' } ($features // [])->@*; # new in 0.8
    return undef if $connection->{supported};
    return {
        code => 'incompatible',
        message => "node $node runs Lunar $version, and this plugin needs 0.8 or later",
        hint => 'upgrade the cluster first',
    };
}

my sub describe($refusal) {
    my $text = join('; ', grep { length } $refusal->@{qw(message hint)});
    $text .= "; the storage's password must be an operator's token for its volume"
        . " (pvesm set STORAGE --password)"
        if $refusal->{code} =~ /^(unauthorized|forbidden)\z/;
    utf8::encode($text);
    return $text;
}

# Tries each node until one gives an answer that another would give too.
sub _any_node($self, $exchange) {
    my (@reasons, %codes);
    my $servers = $self->{servers};
    for (1 .. @$servers) {
        my $answer = $self->_connected($exchange);
        my $code = $answer->{code} // '';
        return $answer if $code !~ /^(unreachable|unavailable|unknown|untrusted|incompatible)\z/;
        $codes{$code} = 1;
        push @reasons, "$servers->[0]: " . join('; ', grep { length } $answer->@{qw(message hint)});
        $failed_at{ $servers->[0] } = now();
        delete $self->{connection};
        push @$servers, shift @$servers;
    }
    my $code = $codes{unavailable} || $codes{unknown} ? 'unavailable' : $codes{unreachable} ? 'unreachable' : 'failed';
    return { code => $code, message => join('; ', @reasons) };
}

# Whether this process has just found that no node serves it.
sub in_outage($self) {
    my $outage = $outages{ $self->{cluster} };
    return $outage && now() - $outage->{seen} < OUTAGE_SECONDS;
}

# Returns since when no node serves. All calls of a task share that time, so it waits only once.
sub _note_outage($self, $since) {
    $since = $outages{ $self->{cluster} }{since} if $self->in_outage;
    $outages{ $self->{cluster} } = { since => $since, seen => now() };
    return $since;
}

# Returns the API's error code of the last call, or ''.
sub last_code($self) { $self->{last_code} // '' }

# Returns the time by the clock of the node that has answered last, as of that answer.
sub server_time($self) {
    my ($day, $month, $year, @clock) =
        ($self->{connection}->header('date') // '') =~ /^\w+, (\d+) (\w+) (\d+) (\d+):(\d+):(\d+) GMT\z/
        or return time;
    return timegm(reverse(@clock), $day, index('JanFebMarAprMayJunJulAugSepOctNovDec', $month) / 3, $year);
}

my sub new_key() {
    Net::SSLeay::RAND_bytes(my $bytes, 16) == 1 or die "no random bytes\n";
    return unpack('H*', $bytes);
}

# Returns the decoded answer. The options are
#   body      sent as JSON
#   once      the change must not be made twice if an answer is lost
#   tolerate  an error code for which the result is undef
#   busy      for how many seconds the call is repeated while its object is in use
#   slow      the answer takes longer the more extents an image has
#   brief     the answer takes no time, and the caller must not wait long
sub call($self, $method, $path, %options) {
    my $body = $options{body} ? encode_json($options{body}) : '';
    my ($start, $key) = (now(), undef);
    my $seconds = $self->{timeout}
        // ($options{brief} ? BRIEF_SECONDS : $options{slow} ? SLOW_ANSWER_SECONDS : ANSWER_SECONDS);
    my $exchange = sub ($connection) {
        $connection->set_timeout($seconds);
        my $refusal = $self->_too_old($connection);
        return $refusal if $refusal;
        my @headers = $options{once} ? ('Idempotency-Key' => $key //= new_key()) : ();
        push @headers, 'Content-Type' => 'application/json', 'Content-Length' => length($body)
            if length($body);
        $self->_send_head($connection, $method, $path, @headers) and $connection->send_bytes($body);
        my $answer = read_answer($connection, $connection->read_head);
        # A key would get the same failure again. "busy" may also mean that its change still runs.
        undef $key if $connection->header('idempotent-replayed');
        undef $key if ($answer->{code} // '') =~ /^(unavailable|unknown)\z/;
        return $answer;
    };
    my $patience = $self->{timeout} ? 0 : $options{brief} ? BRIEF_SECONDS : RETRY_SECONDS;
    my %limits = (
        busy => $options{busy} // BUSY_SECONDS,
        unreachable => min($patience, BRIEF_SECONDS),
        map { $_ => $patience } qw(unavailable too-many),
    );
    for (my $pause = 0.1;; $pause = min(2 * $pause, MAX_PAUSE_SECONDS)) {
        my $answer = $self->_any_node($exchange);
        my ($code, $since) = ($answer->{code} // '', $start);
        if ($code =~ /^(unavailable|unreachable)\z/) {
            $since = $self->_note_outage($options{brief} ? $start : now());
        } else {
            delete $outages{ $self->{cluster} };
        }
        $self->{last_code} = $code;
        return $answer->{value} if !$code;
        if (now() - $since >= ($limits{$code} // 0)) {
            return undef if $code eq ($options{tolerate} // '');
            fail(describe($answer));
        }
        sleep($pause * (0.5 + rand));
    }
}

# A stream cannot be repeated, so a short call first finds a node that answers.
sub _stream($self, $exchange) {
    $self->call(GET => '/v1/version');
    my $answer = $self->_connected($exchange);
    delete $self->{connection};
    fail(describe($answer)) if $answer->{code};
}

# Passes the size to $begin and the content to $sink.
sub download($self, $path, $begin, $sink) {
    $self->_stream(sub ($connection) {
        $self->_send_head($connection, GET => $path);
        my ($status, $size) = ($connection->read_head, $connection->header('content-length'));
        return read_answer($connection, $status) if $status != 200;
        $begin->($size // fail("the download has no Content-Length"));
        $connection->read_body($sink);
        return {};
    });
}

# Sends $size bytes of $fh.
sub upload($self, $path, $fh, $size) {
    $self->_stream(sub ($connection) {
        my @headers = ('Content-Type' => 'application/octet-stream', 'Content-Length' => $size);
        my $open = $self->_send_head($connection, PUT => $path, @headers);
        for (my $sent = 0; $open && $sent < $size;) {
            my $n = sysread($fh, my $piece, min($size - $sent, UPLOAD_BYTES));
            next if !defined($n) && $!{EINTR};
            die "import: cannot read the stream: $!\n" if !defined($n);
            die "import: the stream ends after $sent of $size bytes\n" if !$n;
            $open = $connection->send_bytes($piece);
            $sent += $n;
        }
        return read_answer($connection, $connection->read_head);
    });
}

1;
