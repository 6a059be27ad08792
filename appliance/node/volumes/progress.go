package volumes

import (
	"context"
	"time"

	"lunar/appliance/api"
	"lunar/internal/progress"
)

// WithProgressLimit is context.WithTimeout for work that grows with the images of v. The limit counts only the time
// in which the volume's coordinator makes no progress in long work. v may be nil.
func (v *Volume) WithProgressLimit(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := progress.WithLimit(ctx, limit)
	v.ReportProgress(ctx) // ends with ctx
	return ctx, cancel
}

// ReportProgress calls progress.Report for ctx while the volume's coordinator makes progress in long work, until stop
// is called or ctx ends. v may be nil.
func (v *Volume) ReportProgress(ctx context.Context) (stop func()) {
	if v == nil {
		return func() {}
	}
	return progress.Watch(ctx, func(ctx context.Context) (uint64, error) {
		att, release := v.Borrow()
		if att == nil {
			return 0, api.Errorf(api.Unavailable, "volume %s is not available", v.Name())
		}
		defer release()
		space, err := att.IO.Space(ctx)
		return space.Steps, err
	})
}
