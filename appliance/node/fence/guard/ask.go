package guard

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"
)

// Times of Ask.
const (
	connectLimit = 300 * time.Millisecond // for a connection and its handshake
	retryPause   = 50 * time.Millisecond  // between tries
)

// Ask requests the guard at address to end an incarnation of its node. That guard kills the daemon,
// shuts its volumes down, and replies with a description once no write can reach a device. Ask
// retries until ctx ends, since a machine that is off does not reply. It returns ErrRefused if the
// guard does not cover that incarnation or cannot prove its end. The caller must have evicted the
// incarnation, and c must verify the node's name.
func Ask(ctx context.Context, address string, c *tls.Config, incarnation uint64, reason string) (words string, err error) {
	o := peerRequest{verbEnd, incarnation, printable(reason, maxReason)}
	for {
		a, err := callPeer(ctx, address, c, o)
		switch {
		case err == nil && a.first <= incarnation && incarnation <= a.latest:
			return a.detail, nil
		case err == nil:
			return "", fmt.Errorf("guard at %s: it reports incarnations %d to %d, but %d was requested",
				address, a.first, a.latest, incarnation)
		case errors.Is(err, ErrRefused):
			return "", err
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
			return "", errors.Join(ctx.Err(), err)
		}
	}
}

// callPeer sends one request on a new connection and returns the reply. A refusal is ErrRefused.
func callPeer(ctx context.Context, address string, config *tls.Config, o peerRequest) (a peerReply, err error) {
	limited, cancel := context.WithTimeout(ctx, connectLimit)
	defer cancel()
	c, err := (&tls.Dialer{NetDialer: &net.Dialer{}, Config: config}).DialContext(limited, "tcp", address)
	if err != nil {
		return a, fmt.Errorf("guard at %s: %w", address, err)
	}
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
	defer func() {
		stop()
		_ = c.Close()
	}()
	if _, err := c.Write([]byte(o.line())); err != nil {
		return a, fmt.Errorf("guard at %s: %w", address, err)
	}
	line, err := readLine(c)
	if err != nil {
		return a, fmt.Errorf("guard at %s: %w", address, err)
	}
	if a, err = parsePeerReply(line); err == nil && a.latest == 0 {
		err = fmt.Errorf("%w: %s", ErrRefused, a.detail)
	}
	if err != nil {
		return a, fmt.Errorf("guard at %s: %w", address, err)
	}
	return a, nil
}
