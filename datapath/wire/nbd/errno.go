package nbd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// Errno is an error on the wire.
type Errno uint32

// The error values of the standard.
const (
	EPERM     Errno = 1
	EIO       Errno = 5
	ENOMEM    Errno = 12
	EINVAL    Errno = 22
	ENOSPC    Errno = 28
	EOVERFLOW Errno = 75
	ENOTSUP   Errno = 95
	ESHUTDOWN Errno = 108
)

// wireErrnos maps the errors of an Export. The first match wins and the default is EIO. A call for
// another term gets ESHUTDOWN, which makes its client look for the next coordinator.
var wireErrnos = []struct {
	err   error
	errno Errno
}{
	{protocol.ErrStale, ESHUTDOWN},
	{protocol.ErrUnreachable, ESHUTDOWN},
	{context.Canceled, ESHUTDOWN},
	{unix.ESHUTDOWN, ESHUTDOWN},
	{unix.ESTALE, ESHUTDOWN},
	{unix.EPERM, EPERM},
	{unix.EACCES, EPERM},
	{unix.EROFS, EPERM},
	{unix.ENOMEM, ENOMEM},
	{unix.EINVAL, EINVAL},
	{unix.ENOSPC, ENOSPC},
	{unix.EDQUOT, ENOSPC},
	{unix.EFBIG, ENOSPC},
	{unix.EOVERFLOW, EOVERFLOW},
	{unix.EOPNOTSUPP, ENOTSUP},
}

func errnoOf(err error) Errno {
	if err == nil {
		return 0
	}
	for _, w := range wireErrnos {
		if errors.Is(err, w.err) {
			return w.errno
		}
	}
	return EIO
}

// localErrors maps a server's errors. By the standard, any other value means EINVAL.
var localErrors = map[Errno]error{
	EPERM:     unix.EPERM,
	EIO:       unix.EIO,
	ENOMEM:    unix.ENOMEM,
	EINVAL:    unix.EINVAL,
	ENOSPC:    unix.ENOSPC,
	EOVERFLOW: unix.EOVERFLOW,
	ENOTSUP:   unix.EOPNOTSUPP,
	ESHUTDOWN: protocol.ErrStale,
}

// err converts a server's error and message to the error of a call. It returns nil for 0.
func (e Errno) err(message string) error {
	if e == 0 {
		return nil
	}
	known, ok := localErrors[e]
	if !ok {
		known = unix.EINVAL
	}
	if e == ESHUTDOWN && strings.HasSuffix(message, protocol.ErrLoading.Error()) { // the standard has no such value
		known = protocol.ErrLoading
	}
	if message == "" {
		return fmt.Errorf("nbd: the server answered %w", known)
	}
	return fmt.Errorf("nbd: the server answered %w: %s", known, message)
}
