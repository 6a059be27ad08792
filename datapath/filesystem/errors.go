package filesystem

import (
	"errors"

	"golang.org/x/sys/unix"
)

// Errors about a volume and its files. Each wraps the errno that it stands for.
var (
	ErrNoSpace     = NewSentinel("the volume is full", unix.ENOSPC)
	ErrExists      = NewSentinel("exists already", unix.EEXIST)
	ErrInUse       = NewSentinel("is in use", unix.EBUSY)
	ErrHoldsData   = NewSentinel("holds data that would be lost", unix.ENOTEMPTY)
	ErrNotFound    = NewSentinel("does not exist", unix.ENOENT)
	ErrPath        = NewSentinel("bad image path", unix.EINVAL)
	ErrSize        = NewSentinel("bad size", unix.EINVAL)
	ErrUnsupported = NewSentinel("not supported", unix.EOPNOTSUPP)
	ErrShrunk      = NewSentinel("the device is smaller than its file system", unix.EFBIG)
	ErrNoVolume    = NewSentinel("no file system that can be a volume", unix.EINVAL)
)

// ErrUnclean means that a mount is gone, although its last changes may not have reached the device.
var ErrUnclean = NewSentinel("it is unmounted, but not cleanly", unix.EIO)

// NewSentinel returns an error with the given text that also matches errno.
func NewSentinel(text string, errno error) error { return &errnoSentinel{text, errno} }

// errnoSentinel is an error that has its own text and wraps an errno.
type errnoSentinel struct {
	text  string
	errno error
}

// Error implements error.
func (s *errnoSentinel) Error() string { return s.text }

// Unwrap returns the errno.
func (s *errnoSentinel) Unwrap() error { return s.errno }

// readError is the mark of AsReadError.
type readError struct{ error }

// Unwrap returns the cause.
func (e readError) Unwrap() error { return e.error }

// AsReadError marks a failed read that may concern a single sector, and so does not prove that the volume has failed.
// It returns nil for nil.
func AsReadError(err error) error {
	if err == nil {
		return nil
	}
	return readError{err}
}

// IsReadError reports whether err has the mark of AsReadError.
func IsReadError(err error) bool { return errors.As(err, new(readError)) }
