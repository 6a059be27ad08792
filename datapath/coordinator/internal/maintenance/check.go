package maintenance

import (
	"context"

	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
)

// Service works on the file system of a volume as a whole.
type Service struct {
	vol  *mounted.Volume
	fs   *filesystem.Mount
	term *term.Term
	maps *extentmap.Reader
}

// New returns the Service of a volume.
func New(vol *mounted.Volume, maps *extentmap.Reader) *Service {
	return &Service{vol: vol, fs: vol.FS, term: vol.Term, maps: maps}
}

// EstimateCheck predicts how long an offline check of the file system would take. It waits for no extent map.
func (svc *Service) EstimateCheck(ctx context.Context) (e filesystem.CheckEstimate, err error) {
	err = svc.maps.Inspect(ctx, func(ctx context.Context) (err error) {
		e, err = svc.fs.EstimateCheck(ctx)
		return err
	})
	return e, err
}

// PlanScrub returns nil if Scrub is expected to check everything. It waits for no extent map.
func (svc *Service) PlanScrub(ctx context.Context) error {
	return svc.maps.Inspect(ctx, svc.fs.PlanScrub)
}

// Scrub checks the file system while it is in use, and fails when the term ends. After an error, r has the findings so
// far. It returns filesystem.ErrUnsupported if the kernel or the file system does not allow an online check.
func (svc *Service) Scrub(ctx context.Context, progress filesystem.ProgressFunc) (r filesystem.ScrubResult, err error) {
	err = svc.maps.Inspect(ctx, func(ctx context.Context) (err error) {
		r, err = svc.fs.Scrub(ctx, progress)
		return err
	})
	return r, err
}
