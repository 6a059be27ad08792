package schedule

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// maxNamed images leave room for the cause in the text of a result.
const maxNamed = 5

// hookFailure is an error that names the images whose hooks prevented a snapshot.
type hookFailure interface {
	error
	FailedPaths() []string
}

// aroundFailedHooks calls save with paths, and again without those whose hooks have failed, so that one
// hook does not leave all images unprotected. leftOutError reports them.
func (a *taskAttempt) aroundFailedHooks(paths []string, save func(paths []string) error) error {
	for len(paths) > 0 {
		err := save(paths)
		var failure hookFailure
		if !errors.As(err, &failure) {
			return err
		}
		failed := failure.FailedPaths()
		rest := slices.DeleteFunc(slices.Clone(paths), func(p string) bool { return slices.Contains(failed, p) })
		if len(rest) == len(paths) {
			return err
		}
		cause := &api.Error{Message: err.Error()}
		errors.As(err, &cause) // drops the advice, which is for a single command
		paths, a.leftOut, a.hookCauses = rest, append(a.leftOut, failed...), append(a.hookCauses, cause.Message)
	}
	return nil
}

// leftOutError fails a run that has left images out, and says what it has done all the same.
func (a *taskAttempt) leftOutError() error {
	if len(a.leftOut) == 0 {
		return nil
	}
	names := strings.Join(a.leftOut[:min(len(a.leftOut), maxNamed)], ", ")
	if more := len(a.leftOut) - maxNamed; more > 0 {
		names += fmt.Sprintf(" and %d more", more)
	}
	return api.Errorf(api.Failed, "left out %s, where a hook failed: %s", names,
		strings.Join(slices.Concat(a.hookCauses, a.warnings, a.done), "; ")).
		WithHint("fix the hook, or: lunarctl schedule set %s --no-hooks", a.s.Name)
}
