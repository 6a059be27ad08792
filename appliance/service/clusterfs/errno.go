package clusterfs

import (
	"context"
	"errors"
	"syscall"
)

// passedErrnos reach programs unchanged. The most specific come first, as an error may wrap
// several.
var passedErrnos = []syscall.Errno{
	syscall.EISDIR, syscall.ENOTDIR, syscall.ENOENT, syscall.ENOTEMPTY, syscall.EEXIST, syscall.ENODATA,
	syscall.ELOOP, syscall.EBUSY, syscall.ENOSPC, syscall.EROFS, syscall.ENAMETOOLONG, syscall.EXDEV,
	syscall.EOPNOTSUPP, syscall.EPERM, syscall.EACCES, syscall.EMLINK, syscall.ERANGE, syscall.E2BIG,
	syscall.ENXIO, syscall.ETIMEDOUT, syscall.ENOMEM, syscall.ENOLCK, syscall.EAGAIN, syscall.EINVAL,
}

// errno maps err to the errno that a program gets.
func errno(err error) syscall.Errno {
	switch {
	case err == nil:
		return 0
	case errors.Is(err, context.Canceled):
		return syscall.EINTR
	}
	for _, e := range passedErrnos {
		if errors.Is(err, e) {
			return e
		}
	}
	return syscall.EIO
}
