package main

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

func (c backupCommands) restoreInPlace(ctx context.Context, r api.RestoreInPlace) error {
	var done api.ReplacedImage
	err := c.withProgress(ctx, r.Image, func() (err error) { done, err = c.client.RestoreInPlace(ctx, r); return err })
	if err != nil {
		return err
	}
	for _, w := range done.Warnings {
		c.notice("%s", w)
	}
	name, wayBack := done.Image.Name(), display.Text("")
	if done.Snapshot != "" {
		wayBack = display.Sprintf("\nits previous contents are kept in snapshot %s@%s until you delete it",
			name, done.Snapshot)
	}
	return c.printOne(done, "%s is restored in place from point %s%s", name, done.Point, wayBack)
}
