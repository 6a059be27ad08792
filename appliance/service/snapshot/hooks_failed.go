package snapshot

import (
	"errors"
	"slices"
)

// hookFailure is an error that names the images whose hooks prevented a snapshot.
type hookFailure interface {
	error
	FailedPaths() []string
}

// AroundFailedHooks calls save with paths, and again without those whose hooks have failed, so that one
// hook does not leave all images unprotected. It passes those to leaveOut.
func AroundFailedHooks(paths []string, save func(paths []string) error, leaveOut func([]string, error)) error {
	for len(paths) > 0 {
		err := save(paths)
		failure, ok := errors.AsType[hookFailure](err)
		if !ok {
			return err
		}
		failed := failure.FailedPaths()
		rest := slices.DeleteFunc(slices.Clone(paths), func(p string) bool { return slices.Contains(failed, p) })
		if len(rest) == len(paths) {
			return err
		}
		leaveOut(failed, err)
		paths = rest
	}
	return nil
}
