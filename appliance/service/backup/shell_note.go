package backup

import (
	"errors"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

// withShellNote adds to an error about something missing that the variables may name another place.
func withShellNote(err error, o destination.Options) error {
	e, ok := errors.AsType[*api.Error](err)
	if !ok || e.Code != api.NotFound {
		return err
	}
	return e.Reworded("%s", e.Message).WithHint("%s", strings.TrimPrefix(e.Hint+o.ShellNote(), "; "))
}
