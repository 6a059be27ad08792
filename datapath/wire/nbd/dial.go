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

// negotiatedConn is a client's connection with the results of its handshake.
type negotiatedConn struct {
	stream     *bufferedConn
	raw        net.Conn
	size       int64
	flags      Flags
	structured bool
}

// dialStream is a variable so that tests on a fake clock can connect in memory.
var dialStream = (&net.Dialer{KeepAlive: -1}).DialContext

// dial connects, starts TLS if configured and selects the export.
func (o ClientOptions) dial(ctx context.Context, name string) (*negotiatedConn, error) {
	s := &negotiatedConn{}
	_, err := o.connect(ctx, func(raw net.Conn) error {
		s.raw = raw
		return s.handshake(ctx, o, name)
	})
	if err != nil {
		return nil, fmt.Errorf("export %q: %w", name, err)
	}
	return s, nil
}

// connect opens a connection and runs handshake on it until ctx ends.
func (o ClientOptions) connect(ctx context.Context, handshake func(raw net.Conn) error) (net.Conn, error) {
	network, address := o.network()
	raw, err := dialStream(ctx, network, address)
	if err != nil {
		return nil, fmt.Errorf("nbd: connect to %s: %w: %w", o.Address, protocol.ErrUnreachable, err)
	}
	if o.Wrap != nil {
		raw = o.Wrap(raw)
	}
	setSocketOptions(raw)
	stop := context.AfterFunc(ctx, func() { _ = raw.SetDeadline(longAgo) })
	err = handshake(raw)
	if !stop() && err == nil {
		err = fmt.Errorf("nbd: handshake: %w: %w", protocol.ErrUnreachable, context.Cause(ctx))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("server %s: %w", o.Address, asUnreachable(err)), raw.Close())
	}
	return raw, nil
}

// asUnreachable wraps a transport error in ErrUnreachable.
func asUnreachable(err error) error {
	if err == nil || errors.Is(err, protocol.ErrStale) || errors.Is(err, protocol.ErrUnreachable) || errors.As(err, new(*optionError)) {
		return err
	}
	return fmt.Errorf("nbd: %w: %w", protocol.ErrUnreachable, err)
}

// optionError is a server's error reply to an option.
type optionError struct {
	reply   uint32
	message string
}

var refusalErrors = map[uint32]error{
	repUnsup:    unix.EOPNOTSUPP,
	repPolicy:   unix.EACCES,
	repInvalid:  unix.EINVAL,
	repPlatform: unix.EIO,
	repTLSReqd:  unix.EACCES,
	repUnknown:  unix.ENOENT,
	repShutdown: protocol.ErrStale,
}

// Error includes the server's message.
func (r *optionError) Error() string {
	return fmt.Sprintf("nbd: the server refuses (reply %#x): %s", r.reply, r.message)
}

// Unwrap returns the sentinel for the reply code.
func (r *optionError) Unwrap() error { return refusalErrors[r.reply] }

// handshake negotiates the options, without reading ahead.
func (s *negotiatedConn) handshake(ctx context.Context, o ClientOptions, name string) error {
	c := s.raw
	zeroes, err := greet(c)
	if err != nil {
		return err
	}
	var records *recordBuffer
	if o.TLS != nil {
		if c, records, err = startClientTLS(ctx, s.raw, o.TLS); err != nil {
			return err
		}
	}
	switch _, err := requestOption(c, optStructuredReply, nil, nil); {
	case err == nil:
		s.structured = true
	case !errors.As(err, new(*optionError)):
		return err
	}
	if err := s.selectExport(c, name, zeroes); err != nil {
		return err
	}
	s.stream = newBufferedConn(c, records)
	return nil
}

func startClientTLS(ctx context.Context, raw net.Conn, config *tls.Config) (*tls.Conn, *recordBuffer, error) {
	if _, err := requestOption(raw, optStartTLS, nil, nil); err != nil {
		return nil, nil, fmt.Errorf("STARTTLS: %w", err)
	}
	records := newRecordBuffer(raw)
	c := tls.Client(records, config)
	if err := c.HandshakeContext(ctx); err != nil {
		return nil, nil, fmt.Errorf("TLS: %w", err)
	}
	return c, records, nil
}

// greet exchanges magic numbers and flags. zeroes reports whether the reply to EXPORT_NAME will be
// padded with 124 zero bytes.
func greet(c net.Conn) (zeroes bool, err error) {
	b, err := readN(c, 18)
	if err != nil {
		return false, err
	}
	if be.Uint64(b) != magicInit || be.Uint64(b[8:]) != magicOption {
		return false, violation("it does not greet as an NBD server: %q", b[:16])
	}
	flags := be.Uint16(b[16:])
	if flags&flagFixedNewstyle == 0 {
		return false, violation("no fixed newstyle handshake: flags %#x", flags)
	}
	mine := uint32(flags & (flagFixedNewstyle | flagNoZeroes))
	_, err = c.Write(be.AppendUint32(nil, mine))
	return flags&flagNoZeroes == 0, err
}

// maxReplies bounds the answer to one option.
const maxReplies = 1024

// requestOption sends an option, calls each for every intermediate reply and returns the data of
// the final one.
func requestOption(c net.Conn, kind uint32, data []byte, each func(reply uint32, data []byte) error) (last []byte, err error) {
	if _, err := c.Write(appendOption(nil, kind, data)); err != nil {
		return nil, err
	}
	for range maxReplies {
		reply, data, err := readOptionReply(c, kind)
		switch {
		case err != nil:
			return nil, err
		case reply == repAck:
			return data, nil
		case reply&repError != 0:
			return nil, &optionError{reply, string(data[:min(len(data), maxString)])}
		case each == nil:
			return nil, violation("reply %d to option %d", reply, kind)
		}
		if err := each(reply, data); err != nil {
			return nil, err
		}
	}
	return nil, violation("more than %d replies to option %d", maxReplies, kind)
}

// selectExport enters the transmission phase with GO, or with EXPORT_NAME on an old server.
func (s *negotiatedConn) selectExport(c net.Conn, name string, zeroes bool) error {
	gotInfo := false
	_, err := requestOption(c, optGo, goRequest{name, []uint16{infoBlockSize}}.append(nil), func(reply uint32, p []byte) error {
		if reply != repInfo || len(p) < 2 {
			return violation("reply %d to GO", reply)
		}
		if be.Uint16(p) != infoExport {
			return nil
		}
		if len(p) != 12 {
			return violation("an export's information of %d bytes", len(p))
		}
		gotInfo = true
		return s.setExport(be.Uint64(p[2:]), be.Uint16(p[10:]))
	})
	if errors.Is(err, unix.EOPNOTSUPP) {
		return s.sendExportName(c, name, zeroes)
	}
	if err == nil && !gotInfo {
		err = violation("GO without an export's information")
	}
	return err
}

func (s *negotiatedConn) sendExportName(c net.Conn, name string, zeroes bool) error {
	if _, err := c.Write(appendOption(nil, optExportName, []byte(name))); err != nil {
		return err
	}
	n := 10
	if zeroes {
		n += 124
	}
	b, err := readN(c, n)
	if err != nil {
		return err
	}
	return s.setExport(be.Uint64(b), be.Uint16(b[8:]))
}

func (s *negotiatedConn) setExport(size uint64, flags uint16) error {
	if size > 1<<63-1 || Flags(flags)&HasFlags == 0 {
		return violation("an export of %d bytes, flags %#x", size, flags)
	}
	s.size, s.flags = int64(size), Flags(flags)
	return nil
}
