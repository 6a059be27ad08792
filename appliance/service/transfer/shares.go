package transfer

import (
	"context"

	"lunar/appliance/api"
)

// transferSlot is one caller's place among the running transfers.
type transferSlot struct {
	owner  string
	admin  bool
	cancel context.CancelFunc
}

// checkShare refuses a transfer that would leave too little to other callers. The caller holds mu.
func (t *transferRegistry) checkShare(wanted transferSlot) error {
	var own, tenants int
	for _, slot := range t.running {
		if slot.owner == wanted.owner {
			own++
		}
		if !slot.admin {
			tenants++
		}
	}
	if own < maxTransfers && len(t.running) < maxNodeTransfers && (wanted.admin || tenants < maxTenants) {
		return nil
	}
	return api.Errorf(api.Full, "%d imports and exports are in progress on this node, %d of them for this caller",
		len(t.running), own).WithHint("wait until one has ended")
}
