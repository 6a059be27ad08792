package failover

import (
	"testing"
	"testing/synctest"
	"time"

	"lunar/internal/limittest"
)

func TestLimitOfARepairsPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limittest.Max(t, RepairWaitLimit, "40s", func(pause time.Duration) error {
			const check = time.Second
			req := &RepairRequest{PausedAt: time.Now().Add(RepairTime(check) - pause), Limit: RepairWaitLimit}
			return newChecker().checkDuration(req, check)
		})
	})
}
