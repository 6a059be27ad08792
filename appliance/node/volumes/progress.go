package volumes

import (
	"context"
	"time"

	"lunar/appliance/api"
	"lunar/datapath/protocol"
	"lunar/internal/progress"
)

// WithProgressLimit is context.WithTimeout for work that grows with the images of v. The limit counts only the time
// in which the coordinator makes no progress in long work on one of the files. Name the files where they are known:
// without any, all long work on the volume counts. v may be nil.
func (v *Volume) WithProgressLimit(
	ctx context.Context, limit time.Duration, files ...protocol.ImageID,
) (context.Context, context.CancelFunc) {
	ctx, cancel := progress.WithLimit(ctx, limit)
	v.ReportProgress(ctx, files...) // ends with ctx
	return ctx, cancel
}

// ReportProgress calls progress.Report for ctx while the volume's coordinator makes progress in long work, until stop
// is called or ctx ends. files and v are as for WithProgressLimit.
func (v *Volume) ReportProgress(ctx context.Context, files ...protocol.ImageID) (stop func()) {
	if v == nil {
		return func() {}
	}
	return progress.Watch(ctx, func(ctx context.Context) (uint64, error) {
		att, release := v.Borrow()
		if att == nil {
			return 0, api.Errorf(api.Unavailable, "volume %s is not available", v.Name())
		}
		defer release()
		return att.IO.Steps(ctx, files...)
	})
}
