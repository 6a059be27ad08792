package nbd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// optMultiplex is a private option, "LMX1". After its acknowledgement the connection speaks the protocol of package mux.
// The client sends nothing before that acknowledgement and the server nothing after it, so TLS has read nothing ahead.
const optMultiplex = 0x4c4d5831

// secretLabel is the label of the TLS exporter (RFC 8446, section 7.5).
const secretLabel = "EXPERIMENTAL lunar multiplexed redirected I/O 1" //nolint:gosec // a public label

// Upgraded is a connection that has left NBD after a TLS handshake.
type Upgraded struct {
	Conn   net.Conn // beneath TLS; only to duplicate its descriptor and to close it
	Secret []byte   // known only to the two ends of this connection
	// Only the server's end has the remaining fields.
	Peer   Peer
	Verify func() error // checks the peer's certificate again
}

func exportSecret(state *tls.ConnectionState) ([]byte, error) {
	return state.ExportKeyingMaterial(secretLabel, nil, 32)
}

// DialOptions configures DialUpgraded.
type DialOptions struct {
	Address string // HOST:PORT
	TLS     *tls.Config
	Wrap    func(net.Conn) net.Conn // is applied to the new connection; may be nil
}

// DialUpgraded connects and upgrades the connection.
func DialUpgraded(ctx context.Context, o DialOptions) (*Upgraded, error) {
	raw, err := (&net.Dialer{KeepAlive: -1}).DialContext(ctx, "tcp", o.Address)
	if err != nil {
		return nil, fmt.Errorf("nbd: connect to %s: %w: %w", o.Address, protocol.ErrUnreachable, err)
	}
	if o.Wrap != nil {
		raw = o.Wrap(raw)
	}
	setSocketOptions(raw)
	u := &Upgraded{Conn: raw}
	err = negotiate(ctx, raw, func() error {
		if err := requestOption(raw, optStartTLS, nil); err != nil {
			return fmt.Errorf("STARTTLS: %w", err)
		}
		c := tls.Client(raw, o.TLS)
		if err := c.HandshakeContext(ctx); err != nil {
			return fmt.Errorf("TLS: %w", err)
		}
		if err := requestOption(c, optMultiplex, nil); err != nil {
			return err
		}
		u.Secret, err = exportSecret(new(c.ConnectionState()))
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("server %s: %w", o.Address, err)
	}
	return u, nil
}

// upgrade handles optMultiplex.
func (h *serverHandshake) upgrade(o optionRequest) (bool, error) {
	c, secure := h.wire.(*tls.Conn)
	switch {
	case h.srv.opts.Upgrade == nil:
		return false, h.reply(o, repUnsup, "")
	case !secure || h.peer.Name == "":
		return false, h.reply(o, repPolicy, "a multiplexed connection needs a node's certificate")
	case len(o.data) > 0:
		return false, h.reply(o, repInvalid, "the option has no data")
	}
	state := c.ConnectionState()
	secret, err := exportSecret(&state)
	if err != nil {
		return false, err
	}
	if err := h.reply(o, repAck, ""); err != nil {
		return false, err
	}
	verify := h.srv.opts.TLS.VerifyConnection
	err = h.srv.opts.Upgrade(h.srv, &Upgraded{Conn: h.raw, Secret: secret, Peer: h.peer, Verify: func() error {
		if verify == nil {
			return nil
		}
		return verify(state)
	}})
	if err != nil {
		return false, err
	}
	return false, errDone
}

// Admit opens a node's export for a member of a set. It returns only
// when the operations of the node's earlier sets have ended. The caller calls release once m is idle.
func (s *Server) Admit(ctx context.Context, text string, peer Peer, m SetMember) (x Export, release func(), err error) {
	name, err := ParseName(text)
	if err != nil {
		return nil, nil, err
	}
	if peer.Name != "" && string(name.Node) != peer.Name {
		return nil, nil, fmt.Errorf("nbd: the certificate of %q does not let it connect as node %q: %w",
			peer.Name, name.Node, unix.EACCES)
	}
	ctx, cancel := context.WithTimeout(ctx, s.opts.Limits.Handshake)
	defer cancel()
	if x, err = s.opts.Open(ctx, text, peer); err != nil {
		return nil, nil, err
	}
	release = func() { s.sets.remove(name, m) }
	if err := s.sets.admit(ctx, name, m); err != nil {
		release()
		return nil, nil, errors.Join(err, x.Close())
	}
	return x, release, nil
}

// RequestStatus returns the error number with which NBD reports the error of an Export.
func RequestStatus(err error) uint32 { return uint32(errnoOf(err)) }

// OpenStatus returns the option reply with which NBD reports an error of Admit.
func OpenStatus(err error) uint32 { return refusal(err) }

// StatusError converts a RequestStatus or an OpenStatus back. It returns nil for 0.
func StatusError(status uint32, message string) error {
	if status&repError != 0 {
		return &optionError{status, message}
	}
	return Errno(status).err(message)
}
