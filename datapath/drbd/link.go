package drbd

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Link describes the connection to the peer.
type Link struct {
	Local, Peer netip.AddrPort
	// Secret authenticates the peers to each other. It has 1 to 63 bytes. The data is not encrypted.
	Secret string
	// Timeout is the silence after which the peer counts as lost, between 1.1 s and 31 s. A node that
	// was receiving data may take a second longer. The peer's disk has as long for each request, up to MaxDiskTimeout.
	Timeout time.Duration
}

const (
	maxSecret = 63
	// pingInterval is the silence after which DRBD sends a ping. It is the least that DRBD allows.
	pingInterval = time.Second
	// tenth is the unit of DRBD's time-outs.
	tenth          = 100 * time.Millisecond
	maxPingTimeout = 300 * tenth
)

// MaxDiskTimeout is the most that the peer's disk gets for a request. It is within the default deadline of a host's I/O.
const MaxDiskTimeout = 20 * time.Second

// linkOptions are the same for all links. The after-sb policies keep their default, which is to
// disconnect.
var linkOptions = []string{
	"--protocol=C",
	"--cram-hmac-alg=sha256",
	"--verify-alg=crc32c",
	// A collision would leave the copies different, so this takes a strong hash.
	"--csums-alg=sha256",
	"--csums-after-crash-only=yes",
	"--connect-int=1",
	"--ping-int=1",
	// Each handshake waits this long. The default is the ping's time-out.
	"--socket-check-timeout=2",
	"--max-buffers=8000",
	"--max-epoch-size=8000",
}

func (l Link) check() error {
	if !l.Local.IsValid() || !l.Peer.IsValid() || l.Local.Port() == 0 || l.Peer.Port() == 0 {
		return fmt.Errorf("a mirror's link needs two addresses with ports, not %s and %s", l.Local, l.Peer)
	}
	if l.Secret == "" || len(l.Secret) > maxSecret {
		return fmt.Errorf("the secret of a mirror's link must have 1 to %d bytes, not %d", maxSecret, len(l.Secret))
	}
	if l.Timeout <= 0 {
		return errors.New("a mirror's link needs a time-out")
	}
	return nil
}

// pingTimeout returns the part of Timeout that is left for the answer to a ping.
func (l Link) pingTimeout() time.Duration {
	return min(max(l.Timeout-pingInterval, tenth), maxPingTimeout)
}

// sendTimeout is DRBD's timeout for one attempt to send, and the number of attempts.
//
// Under large writes the link's send buffer is full when the peer is lost. The connection then ends only after up to
// three more attempts have timed out, so they must be short. But each of them also restarts the wait for the answer to
// a ping. So the count of attempts has to detect the loss, and DRBD applies the same product to a slow disk.
type sendTimeout struct {
	each     time.Duration
	attempts int
}

// covering returns t with as many attempts as make up total.
func (t sendTimeout) covering(total time.Duration) sendTimeout {
	t.attempts = int((min(total, MaxDiskTimeout) + t.each - 1) / t.each)
	return t
}

func (l Link) sendTimeout() sendTimeout {
	const wanted = 15
	total := min(l.pingTimeout()+pingInterval, MaxDiskTimeout)
	return sendTimeout{each: max((total / wanted).Truncate(tenth), tenth)}.covering(total)
}

// SetDiskTimeout changes the time that the peer's disk has for each request, up to MaxDiskTimeout. The loss of the peer
// can take as long to detect. It does nothing while the connection is not established, because DRBD would free the hash
// that a handshake is using.
func (r Resource) SetDiskTimeout(ctx context.Context, timeout time.Duration) error {
	return r.change(ctx, func(s State) error {
		if !s.Connection.Established() {
			return nil
		}
		k, err := r.learn(ctx)
		if err != nil || k.send.each == 0 || k.send == k.send.covering(timeout) {
			return err
		}
		k.send = k.send.covering(timeout) // an open socket keeps its own timeout
		attempts := fmt.Sprintf("--ko-count=%d", k.send.attempts)
		if _, err := drbdsetup(ctx, "net-options", endpoint(k.local), endpoint(k.peer), attempts); err != nil {
			known.Delete(r) // a program that was killed may have succeeded
			return err
		}
		known.Store(r, k)
		return nil
	})
}

// Discards returns a count that changes whenever the resource completes a discard.
func (r Resource) Discards() int64 {
	const completed = 11 // the index of that field
	fields := strings.Fields(readAttribute(sysFolder(unix.Mkdev(major, uint32(r.Minor))) + "/stat"))
	if len(fields) <= completed {
		return 0
	}
	return number(fields[completed])
}

// endpoint formats an address for drbdsetup.
func endpoint(a netip.AddrPort) string {
	if ip := a.Addr().Unmap(); ip.Is4() {
		return "ipv4:" + netip.AddrPortFrom(ip, a.Port()).String()
	}
	return "ipv6:" + a.String()
}

// Connect makes DRBD connect to the peer. It does not wait for the handshake. With discardMyData, this
// copy yields if the next handshake finds a split brain.
//
// DRBD connects again after each loss, unless the resource has been primary since Connect. Then it becomes
// StandAlone instead (port.go). Connect returns ErrFrozen until a primary's I/O has been thawed.
//
// An established connection between the same addresses is left as it is. So is an attempt that this
// process began with the same arguments. Any other is replaced.
func (r Resource) Connect(ctx context.Context, l Link, discardMyData bool) error {
	if err := l.check(); err != nil {
		return err
	}
	return r.change(ctx, func(s State) error {
		if !s.Configured {
			return r.notUp()
		}
		k, err := r.learn(ctx)
		if err != nil {
			return err
		}
		want := knownLink{local: l.Local, peer: l.Peer, send: l.sendTimeout(), link: l, discard: discardMyData}
		sameEnds := endpoint(k.local) == endpoint(l.Local) && endpoint(k.peer) == endpoint(l.Peer)
		trying := s.Connection != StandAlone && s.Connection != Disconnecting
		if s.Connection.Established() && sameEnds || trying && k == want {
			return nil
		}
		if err := r.disconnect(ctx, s); err != nil {
			return err
		}
		if err := r.prepareNewLink(ctx); err != nil {
			return err
		}
		if s.Role == Primary {
			return r.connectOnce(ctx, want)
		}
		return r.configureLink(ctx, want)
	})
}

func (r Resource) configureLink(ctx context.Context, want knownLink) error {
	l := want.link
	args := append([]string{
		"connect", r.name(), endpoint(l.Local), endpoint(l.Peer), "--shared-secret=" + l.Secret,
		fmt.Sprintf("--ping-timeout=%d", l.pingTimeout()/tenth),
		fmt.Sprintf("--timeout=%d", want.send.each/tenth), fmt.Sprintf("--ko-count=%d", want.send.attempts),
	}, linkOptions...)
	if want.discard {
		args = append(args, "--discard-my-data")
	}
	if _, err := drbdsetup(ctx, args...); err != nil {
		known.Delete(r) // a program that was killed may have succeeded
		return err
	}
	known.Store(r, want)
	return nil
}

// Disconnect drops the connection without asking the peer, and makes the resource StandAlone. A
// primary that loses its peer this way freezes and asks the helper, as after any other loss. It
// returns nil if the resource is StandAlone already, or not up.
func (r Resource) Disconnect(ctx context.Context) error {
	return r.change(ctx, func(s State) error { return r.disconnect(ctx, s) })
}

func (r Resource) disconnect(ctx context.Context, s State) error {
	if !s.Configured || s.Connection == StandAlone {
		return nil
	}
	err := r.dropLink(ctx)
	if err != nil && !r.standsAlone() {
		// Another process has connected the resource since this one learnt the addresses.
		known.Delete(r)
		err = r.dropLink(ctx)
	}
	// DRBD may also have given up by itself meanwhile, and then no longer knows the addresses.
	if r.standsAlone() {
		return nil
	}
	return errors.Join(fmt.Errorf("DRBD resource %s is not disconnected", r.name()), err)
}

func (r Resource) dropLink(ctx context.Context) error {
	k, err := r.learn(ctx)
	if err != nil {
		return err
	}
	if !k.local.IsValid() {
		return errors.New("the addresses of its link are unknown")
	}
	_, err = drbdsetup(ctx, "disconnect", endpoint(k.local), endpoint(k.peer), "--force")
	return err
}

func (r Resource) standsAlone() bool {
	s, err := r.State()
	return err == nil && s.Connection == StandAlone
}
