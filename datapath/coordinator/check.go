package coordinator

import (
	"context"

	"lunar/datapath/filesystem"
)

// EstimateCheck predicts how long an offline check of the file system would take. It waits for no extent map.
func (c *Coordinator) EstimateCheck(ctx context.Context) (e filesystem.CheckEstimate, err error) {
	err = c.maps.Inspect(ctx, func(ctx context.Context) (err error) {
		e, err = c.fs.EstimateCheck(ctx)
		return err
	})
	return e, err
}

// PlanScrub returns nil if Scrub is expected to check everything. It waits for no extent map.
func (c *Coordinator) PlanScrub(ctx context.Context) error {
	return c.maps.Inspect(ctx, c.fs.PlanScrub)
}

// Scrub checks the file system while it is in use, and fails when the term ends. After an error, r has the findings so
// far. It returns filesystem.ErrUnsupported if the kernel or the file system does not allow an online check.
func (c *Coordinator) Scrub(ctx context.Context, progress filesystem.ProgressFunc) (r filesystem.ScrubResult, err error) {
	err = c.maps.Inspect(ctx, func(ctx context.Context) (err error) {
		r, err = c.fs.Scrub(ctx, progress)
		return err
	})
	return r, err
}
