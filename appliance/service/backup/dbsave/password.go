package dbsave

import (
	"context"
	"slices"
	"strings"

	"lunar/appliance/service/backup/destination"
)

// checkPassword refuses another password than that of the newest envelope that is whole. Files with it would
// make those expire that the administrator can open. Without such an envelope, the password must suit a new series.
func (dest Destination) checkPassword(ctx context.Context, earlier []savedFile) error {
	isPlain := func(f savedFile) bool { return !strings.HasSuffix(f.Name, sealedSuffix) }
	sealed := slices.DeleteFunc(slices.Clone(earlier), isPlain)
	for _, f := range slices.Backward(sealed[max(0, len(sealed)-maxChecked):]) {
		if _, err := dest.read(ctx, f); err == nil || destination.Inconclusive(err) {
			return err
		}
	}
	return dest.Options.CheckNewPassword()
}
