package drbd

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/internal/clock"
)

// No handshake may reach a frozen primary. DRBD 8.4 would thaw it and resend each request that the peer has not
// confirmed (RESEND in drbd_req.c). That crashes the kernel if the request has already ended, because the peer's disk
// had refused it. And it hangs a write until the next reboot if that write was meant for the local disk only.
//
// DRBD reconnects by itself within a fraction of a second, and has no option against that. But each attempt opens a
// listening socket, and DRBD goes StandAlone if that fails. So this process reserves the port of a primary's link:
// a bound socket without SO_REUSEADDR prevents the next listen(2), but disturbs neither an established connection nor
// a socket that is already listening. The reservation lasts until the next link, because a freeze can outlast a
// demotion. It also ends with the process, whose guard then disconnects a frozen primary.

// ErrFrozen means that a primary cannot connect until its I/O has been thawed.
var ErrFrozen = errors.New("the primary's I/O is frozen")

// receiverExit covers the second for which DRBD's receiver thread lives on after it has failed to listen. If the link
// is configured meanwhile, that thread drops the next connection.
const receiverExit = 1200 * time.Millisecond

// boundPort is a TCP socket that is bound, but neither listens nor connects.
type boundPort int

// bindPort returns a socket that does not yet keep DRBD from listening. It fails if DRBD is listening.
func bindPort(local netip.AddrPort) (boundPort, error) {
	family := unix.AF_INET6
	var address unix.Sockaddr = &unix.SockaddrInet6{Addr: local.Addr().As16(), Port: int(local.Port())}
	if ip := local.Addr().Unmap(); ip.Is4() {
		family = unix.AF_INET
		address = &unix.SockaddrInet4{Addr: ip.As4(), Port: int(local.Port())}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		if err = boundPort(fd).share(1); err == nil {
			err = unix.Bind(fd, address)
		}
		if err == nil {
			return boundPort(fd), nil
		}
		_ = unix.Close(fd)
	}
	return 0, fmt.Errorf("bind the mirror's address %s: %w", local, err)
}

func (p boundPort) share(on int) error {
	return unix.SetsockoptInt(int(p), unix.SOL_SOCKET, unix.SO_REUSEADDR, on)
}

func (p boundPort) close() {
	_ = p.share(1) // a child that has not reached execve(2) yet keeps the socket open
	_ = unix.Close(int(p))
}

// reserved maps a minor to its boundPort, while that keeps DRBD from listening. Only a holder of the minor's turn
// changes an entry.
var reserved sync.Map

func (r Resource) hasReservedPort() bool {
	_, found := reserved.Load(r.Minor)
	return found
}

func (r Resource) releasePort() {
	if stored, found := reserved.LoadAndDelete(r.Minor); found {
		port, _ := stored.(boundPort)
		port.close()
	}
}

// reservePort takes over port. If it cannot keep the next handshake from a frozen primary, it disconnects.
func (r Resource) reservePort(ctx context.Context, port boundPort) error {
	reserved.Store(r.Minor, port)
	err := port.share(0)
	s, stateErr := r.State()
	if err = errors.Join(err, stateErr); err == nil && !s.IsFrozenPrimary() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), showLimit)
	defer cancel()
	s.Configured = true // also if the state could not be read, so that disconnect does not skip the resource
	return errors.Join(err, r.disconnect(ctx, s))
}

// preventReconnect makes the present connection the last one of the link. It ends an attempt to connect.
func (r Resource) preventReconnect(ctx context.Context, s State) error {
	if !s.Configured || s.Connection == StandAlone || r.hasReservedPort() {
		return nil
	}
	k, err := r.learn(ctx)
	if err != nil {
		return err
	}
	if !s.Connection.Established() || !k.local.IsValid() {
		return r.disconnect(ctx, s)
	}
	port, err := bindPort(k.local)
	switch {
	case errors.Is(err, unix.EADDRINUSE): // the connection has just ended
		return r.disconnect(ctx, s)
	case err != nil:
		return err
	}
	return r.reservePort(ctx, port)
}

// prepareNewLink readies a StandAlone resource for a handshake.
func (r Resource) prepareNewLink(ctx context.Context) error {
	s, err := r.State()
	switch {
	case err != nil:
		return err
	case s.IsFrozenPrimary():
		return ErrFrozen
	case s.Suspended: // a freeze has outlasted the demotion, and no I/O waits for it
		if err := r.command(ctx, s, "resume-io"); err != nil {
			return err
		}
	}
	if r.hasReservedPort() {
		if err := clock.Sleep(ctx, receiverExit); err != nil {
			return err
		}
		r.releasePort()
	}
	return nil
}

// connectOnce configures a link that lasts for one connection.
func (r Resource) connectOnce(ctx context.Context, want knownLink) error {
	port, err := bindPort(want.local)
	if err != nil {
		return err
	}
	if err = r.configureLink(ctx, want); err == nil {
		err = r.awaitListener(ctx, want.local)
	}
	return errors.Join(err, r.reservePort(ctx, port)) // a program that was killed may have succeeded
}

// awaitListener returns once DRBD listens on the address, or no longer needs to.
func (r Resource) awaitListener(ctx context.Context, local netip.AddrPort) error {
	for {
		probe, err := bindPort(local)
		if errors.Is(err, unix.EADDRINUSE) {
			return nil
		}
		if err != nil {
			return err
		}
		probe.close()
		if s, err := r.State(); err != nil || s.Connection != Unconnected && s.Connection != WFConnection {
			return err
		}
		if err := pause(ctx); err != nil {
			return err
		}
	}
}
