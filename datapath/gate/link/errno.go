package link

import (
	"errors"
	"fmt"

	"lunar/datapath/wire/nbd"
)

// errnoMedium is Linux's ENODATA. NBD has no value for a medium error, and the kernel takes any value for EIO.
const errnoMedium nbd.Errno = 61

func errnoOf(err error) nbd.Errno {
	switch {
	case err == nil:
		return 0
	case errors.Is(err, ErrMedium):
		return errnoMedium
	case errors.Is(err, ErrInvalid):
		return nbd.EINVAL
	case errors.Is(err, ErrEnded):
		return nbd.ESHUTDOWN
	}
	return nbd.EIO
}

// errorOf returns the error of r for the errno of its reply.
func errorOf(r *Request, errno nbd.Errno) error {
	kind := ErrDisk
	switch {
	case errno == errnoMedium && r.Command == Read:
		kind = ErrMedium
	case errno == nbd.EINVAL:
		kind = ErrInvalid
	}
	return fmt.Errorf("%w: %v", kind, r)
}
