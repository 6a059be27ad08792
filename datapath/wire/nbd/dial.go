package nbd

import (
	"context"
	"errors"
	"fmt"
	"net"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// negotiate greets the server and calls options, until ctx ends. After an error it closes the connection.
func negotiate(ctx context.Context, c net.Conn, options func() error) error {
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(longAgo) })
	err := greet(c)
	if err == nil {
		err = options()
	}
	if !stop() && err == nil {
		err = context.Cause(ctx)
	}
	if err == nil {
		return nil
	}
	if !errors.As(err, new(*optionError)) {
		err = fmt.Errorf("nbd: handshake: %w: %w", protocol.ErrUnreachable, err)
	}
	return errors.Join(err, c.Close())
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

// greet exchanges magic numbers and flags.
func greet(c net.Conn) error {
	b, err := readN(c, 18)
	if err != nil {
		return err
	}
	if be.Uint64(b) != magicInit || be.Uint64(b[8:]) != magicOption {
		return violation("it does not greet as an NBD server: %q", b[:16])
	}
	flags := be.Uint16(b[16:])
	if flags&flagFixedNewstyle == 0 {
		return violation("no fixed newstyle handshake: flags %#x", flags)
	}
	_, err = c.Write(be.AppendUint32(nil, uint32(flags&(flagFixedNewstyle|flagNoZeroes))))
	return err
}

// maxReplies bounds the answer to one option.
const maxReplies = 1024

// requestOption sends an option and waits for its acknowledgement. It skips the information that answers GO.
func requestOption(c net.Conn, kind uint32, data []byte) error {
	if _, err := c.Write(appendOption(nil, kind, data)); err != nil {
		return err
	}
	for range maxReplies {
		reply, data, err := readOptionReply(c, kind)
		switch {
		case err != nil:
			return err
		case reply == repAck:
			return nil
		case reply&repError != 0:
			return &optionError{reply, string(data[:min(len(data), maxString)])}
		case reply != repInfo || kind != optGo:
			return violation("reply %d to option %d", reply, kind)
		}
	}
	return violation("more than %d replies to option %d", maxReplies, kind)
}
