package san

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"lunar/appliance/internal/localaddr"
)

const dialTimeout = 5 * time.Second

var (
	errUnreachable  = errors.New("the portal is unreachable")
	errLocalAddress = errors.New("a portal cannot have a loopback or link-local address")
)

// remoteOnly keeps the console's users from probing services that only the node itself should reach.
var remoteOnly = localaddr.RefusingDialer(errLocalAddress).Control

// dial connects to a portal, and names the cause of a failure.
func dial(ctx context.Context, portal string, control func(string, string, syscall.RawConn) error) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: dialTimeout, Control: control}).DialContext(ctx, "tcp", portal)
	var lookup *net.DNSError
	var timeout net.Error
	switch {
	case err == nil:
		return conn, nil
	case errors.Is(err, errLocalAddress):
		return nil, errLocalAddress
	case errors.As(err, &lookup):
		return nil, fmt.Errorf("%w: its host name cannot be resolved", errUnreachable)
	case errors.Is(err, syscall.ECONNREFUSED):
		return nil, fmt.Errorf("%w: nothing listens on its port", errUnreachable)
	case errors.Is(err, syscall.ENETUNREACH), errors.Is(err, syscall.EINVAL): // the latter for a blackhole route
		return nil, fmt.Errorf("%w: the node has no route to its network", errUnreachable)
	case errors.Is(err, syscall.EHOSTUNREACH), errors.As(err, &timeout) && timeout.Timeout():
		return nil, fmt.Errorf("%w: its address does not answer", errUnreachable)
	}
	return nil, fmt.Errorf("%w: %w", errUnreachable, err)
}
