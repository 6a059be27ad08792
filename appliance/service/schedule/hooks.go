package schedule

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/snapshot"
)

// maxNamed images leave room for the cause in the text of a result.
const maxNamed = 5

// aroundFailedHooks calls save with paths, and again without those whose hooks have failed, so that one
// hook does not leave all images unprotected. leftOutError reports them.
func (a *taskAttempt) aroundFailedHooks(paths []string, save func(paths []string) error) error {
	return snapshot.AroundFailedHooks(paths, save, func(failed []string, err error) {
		cause := &api.Error{Message: err.Error()}
		errors.As(err, &cause) // drops the advice, which is for a single command
		a.leftOut, a.hookCauses = append(a.leftOut, failed...), append(a.hookCauses, cause.Message)
	})
}

// takeFailedHooks moves what a backup says of failed hooks from its result to the attempt.
func (a *taskAttempt) takeFailedHooks(run *api.BackupRun) {
	for _, path := range slices.Sorted(maps.Keys(run.FailedHooks)) {
		cause := run.FailedHooks[path]
		if a.leftOut = append(a.leftOut, path); !slices.Contains(a.hookCauses, cause) {
			a.hookCauses = append(a.hookCauses, cause)
			run.Warnings = slices.DeleteFunc(run.Warnings, func(w string) bool { return strings.HasSuffix(w, cause) })
		}
	}
	run.LeftOut = without(run.LeftOut, fullNames(a.volume, a.leftOut))
}

// leftOutError fails a run that has left images out, and says what it has done all the same.
func (a *taskAttempt) leftOutError() error {
	var parts, hints []string
	if len(a.unreadable) > 0 {
		parts = append(parts, "left out "+someOf(a.unreadable)+", which cannot be read")
		hints = append(hints, "repair the volume: lunarctl volume repair "+a.volume)
	}
	if len(a.noReserve) > 0 {
		parts = append(parts, "left out "+someOf(a.noReserve)+", whose snapshot reserve does not fit")
		hints = append(hints, "free space, or enlarge the LUN and run: lunarctl volume grow "+a.volume)
	}
	if len(a.notCopied) > 0 {
		parts = append(parts, "left out "+someOf(a.notCopied)+", which could not be copied")
	}
	if len(a.leftOut) > 0 {
		causes := strings.Join(a.hookCauses, "; ")
		parts = append(parts, "left out "+someOf(a.leftOut)+", where a hook failed: "+causes)
		hints = append(hints, "fix the hook, or: lunarctl schedule set "+a.s.Name+" --no-hooks")
	}
	if len(parts) == 0 {
		return nil
	}
	return api.Errorf(api.Failed, "%s", strings.Join(slices.Concat(parts, a.warnings, a.done), "; ")).
		WithHint("%s", strings.Join(hints, "; "))
}

// someOf names the first paths, and counts the rest.
func someOf(paths []string) string {
	names := strings.Join(paths[:min(len(paths), maxNamed)], ", ")
	if more := len(paths) - maxNamed; more > 0 {
		names += fmt.Sprintf(" and %d more", more)
	}
	return names
}
