package dbsave

import (
	"context"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

// checkPassword refuses another password than that of the newest envelope that is whole. Files with it would
// make those expire that the administrator can open. Without such an envelope, the password must suit a new series.
// An envelope that cannot be read may be whole, so then an older one has to prove the password.
func (dest Destination) checkPassword(ctx context.Context, earlier []savedFile) error {
	isPlain := func(f savedFile) bool { return !strings.HasSuffix(f.Name, sealedSuffix) }
	sealed := slices.DeleteFunc(slices.Clone(earlier), isPlain)
	var unread error
	for _, f := range slices.Backward(sealed[max(0, len(sealed)-maxChecked):]) {
		_, err := dest.read(ctx, f)
		if err == nil || api.CodeOf(err) == api.Refused {
			return err
		}
		if unread == nil && destination.Inconclusive(err) {
			unread = api.Errorf(api.CodeOf(err), "the password cannot be checked, since %s cannot be read: %v",
				f.Name, err).WithHint("if only this file stays unreadable, move it away")
		}
	}
	if unread != nil {
		return unread
	}
	return dest.Options.CheckNewPassword()
}
