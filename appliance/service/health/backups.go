package health

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

// backups adds the problems with the backups of the images, if those are known.
func (a *statusBuilder) backups(ctx context.Context, c *Checker, images []api.Image, known bool) {
	if c.Sources.Backups == nil || slices.Contains(a.unknown, allKeys) {
		return
	}
	if known {
		ctx, cancel := context.WithTimeout(ctx, problemQueryLimit)
		defer cancel()
		problems, err := c.Sources.Backups(ctx, images)
		a.Problems = append(a.Problems, problems...)
		if known = err == nil; !known {
			a.addf(problemkind.BackupsUnknown, noSubject, "the ages of the backups cannot be determined: %v", err)
		}
	}
	for _, volume := range a.volumeNames {
		if !known || !slices.Contains(a.online, volume) { // a listing skips the others
			a.unknown = append(a.unknown, problemkind.BackupUncovered.Key(named(volume)))
		}
	}
}
