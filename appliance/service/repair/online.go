package repair

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/node/failover"
	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
)

// checkFileSystem runs the online check if the request asks for it. Unless that gives a result, it runs the offline check.
func (r *repairRun) checkFileSystem(ctx context.Context) error {
	if r.request.Online {
		if err := r.checkOnline(ctx); err != nil || r.result.Checked {
			return err
		}
	}
	if err := r.svc.deps.Failover.CheckCanCoordinate(ctx, r.v); err != nil { // the offline check needs a new term here
		return err
	}
	if err := r.estimatePause(ctx); err != nil {
		return err
	}
	done := r.finishSnapshots(ctx)
	err := r.whileHeld(ctx, true, r.check)
	done()
	r.awaitDirect(ctx)
	return err
}

// planOnline returns nil if an online check is expected to be complete.
func planOnline(ctx context.Context, c coordinator.Maintenance) error {
	ctx, cancel := context.WithTimeout(ctx, estimateLimit)
	defer cancel()
	return c.PlanScrub(ctx)
}

// checkOnline scrubs the mounted file system. No I/O is redirected. It returns nil without a result if the volume needs
// the offline check instead.
func (r *repairRun) checkOnline(ctx context.Context) error {
	c, _ := r.svc.deps.Failover.PartsUntil(r.v)
	if c == nil {
		return nil
	}
	if err := planOnline(ctx, c.Maintenance); err != nil {
		if errors.Is(err, coordinator.ErrCheckStopped) {
			return r.termEnded("")
		}
		if !errors.Is(err, filesystem.ErrUnsupported) {
			r.report(api.RepairStep{Phase: failover.PhaseEstimate, Text: fmt.Sprintf("the check cannot run online: %v", err)})
		}
		return ctx.Err()
	}
	var found filesystem.ScrubResult
	err := r.whileHeld(ctx, false, func(ctx context.Context, _ *failover.Hold) error {
		return r.whileCoordinating(ctx, func(ctx context.Context, c *coordinator.Parts) (err error) {
			found, err = c.Maintenance.Scrub(ctx, func(step string) {
				r.report(api.RepairStep{Phase: failover.PhaseCheck, Text: "online: " + step})
			})
			return err
		})
	})
	return r.recordScrub(&found, err)
}

// recordScrub enters the result of an online check that has ended with err. An incomplete check that found no damage has
// no result.
func (r *repairRun) recordScrub(found *filesystem.ScrubResult, err error) error {
	result := &r.result
	incomplete := summarizeFindings(found.Unchecked)
	switch {
	case err != nil && found.Damaged:
		return api.Errorf(api.Failed, "the online check of volume %s found damage (%s), and was then interrupted: %v",
			result.Volume, summarizeFindings(found.Findings), err).
			WithHint("make sure that the disk works, and run `lunarctl volume repair %s`", result.Volume)
	case err != nil:
		return err
	case incomplete != "" && !found.Damaged:
		r.report(api.RepairStep{Phase: failover.PhaseCheck, Text: "the online check is incomplete: " + incomplete})
		return nil
	}
	result.Checked = true
	result.Damaged = found.Damaged
	result.Findings = found.Lines
	result.More = found.More
	result.Online = &api.OnlineCheck{
		LongestLockNS: int64(found.LongestCall),
		NotCovered:    []string{"reference counts", "blocks with two owners", "link counts", "the primary superblock", "summary counters"},
	}
	if incomplete != "" {
		result.Online.NotCovered = append(result.Online.NotCovered, incomplete)
	}
	return nil
}

// summarizeFindings names the first few findings, and counts the others.
func summarizeFindings(f filesystem.Findings) string {
	const maxNamed = 3
	named := f.Lines[:min(maxNamed, len(f.Lines))]
	text := strings.Join(named, "; ")
	if more := len(f.Lines) - len(named) + f.More; more > 0 {
		text += fmt.Sprintf("; and %d more", more)
	}
	return text
}
