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

// checkFileSystem runs the online check if the request allows it and the kernel has it, and otherwise the offline check.
func (r *repairRun) checkFileSystem(ctx context.Context) error {
	c, _ := r.svc.failover.CoordinatorUntil(r.v)
	if c != nil && r.request.CheckOnly && !r.request.Offline && !r.request.Wait {
		if err := r.checkOnline(ctx); !errors.Is(err, filesystem.ErrUnsupported) {
			return err
		}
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

// checkOnline scrubs the mounted file system. No I/O is redirected.
func (r *repairRun) checkOnline(ctx context.Context) error {
	return r.whileHeld(ctx, false, func(ctx context.Context, _ *failover.Hold) error {
		return r.whileCoordinating(ctx, func(ctx context.Context, c *coordinator.Coordinator) error {
			found, err := c.Scrub(ctx, func(step string) {
				r.report(api.RepairStep{Phase: failover.PhaseCheck, Text: "online: " + step})
			})
			if err != nil {
				return err
			}
			return recordScrub(&r.result, &found)
		})
	})
}

// recordScrub enters the result of an online check. An incomplete check that found no damage is an error rather than a
// field of the result, because older nodes and clients would ignore the field and report the volume as clean.
func recordScrub(result *api.RepairResult, found *filesystem.ScrubResult) error {
	const maxNamed = 3
	unchecked := found.Unchecked.Lines[:min(maxNamed, len(found.Unchecked.Lines))]
	incomplete := strings.Join(unchecked, "; ")
	if more := len(found.Unchecked.Lines) - len(unchecked) + found.Unchecked.More; more > 0 {
		incomplete += fmt.Sprintf("; and %d more", more)
	}
	if incomplete != "" && !found.Damaged {
		return api.Errorf(api.Failed, "the online check of volume %s is incomplete: it found no damage, but left out: %s",
			result.Volume, incomplete).
			WithHint("`lunarctl volume repair %s --check-only --offline` checks everything, and pauses I/O", result.Volume)
	}
	result.Checked = true
	result.Damaged = found.Damaged
	result.Findings = found.Lines
	result.More = found.More
	result.Online = &api.OnlineCheck{
		LongestLockNS: int64(found.LongestCall),
		NotCovered:    []string{"reference counts", "blocks with two owners", "the primary superblock", "summary counters"},
	}
	if !found.LinkCounts {
		result.Online.NotCovered = append(result.Online.NotCovered, "link counts")
	}
	if incomplete != "" {
		result.Online.NotCovered = append(result.Online.NotCovered, incomplete)
	}
	return nil
}
