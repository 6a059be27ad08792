package archive

import (
	"context"
	"errors"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/qcow2"
)

// A file that stays unreadable, as on a bad sector behind NFS, never counts as damaged, since a server's failure
// looks the same. Only the administrator can tell the two apart, and does so by moving the file away: a missing file
// counts as damaged. So each command that such a file stops names it, and says what moving it away achieves.
const (
	moveAwayToWrite   = "move it away, and the next backup starts a new chain"
	moveAwayToRestore = "move it away: it then counts as damaged, and --skip-damaged restores the volume without it"
)

// advisedError is a failure with a new message and hint.
type advisedError struct {
	advice *api.Error
	cause  error
}

// Error implements error.
func (e advisedError) Error() string { return e.advice.Error() }

// Unwrap returns the advice first, so that it is the api.Error which callers find.
func (e advisedError) Unwrap() []error { return []error{e.advice, e.cause} }

// adviseMoving explains the failure to read the stored file at path. check is what to try first, or "".
func adviseMoving(path string, err error, check, moveAway string) error {
	advice := api.Errorf(api.CodeOf(err), "%s cannot be read: %s", path, messageOf(err)).
		WithHint("%s", strings.TrimPrefix(check+"; if only this file stays unreadable, "+moveAway, "; ")).
		WithReason(api.ReasonOf(err))
	return advisedError{advice, err}
}

// unreadPath returns the stored path of the image's file that err has failed to read without a verdict, or "".
func (c *Catalog) unreadPath(ctx context.Context, err error) string {
	file := Unreadable(err)
	if file == "" || errors.Is(err, qcow2.ErrDamaged) || ctx.Err() != nil {
		return ""
	}
	return c.pathOf(file) + c.suffix
}

// hintOf returns an error's hint, or "".
func hintOf(err error) string {
	if e, ok := errors.AsType[*api.Error](err); ok {
		return e.Hint
	}
	return ""
}
