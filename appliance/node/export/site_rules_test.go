package export

import (
	"testing"

	"lunar/iscsi/scsi"
)

// A node that restarts must not make Linux fail the paths to the nodes that still serve.
func TestClosedNodeLeavesOtherGroupsUsable(t *testing.T) {
	for _, paths := range []SitePaths{PathsClosed, PathsDelayed} {
		rule := &SiteRule{Paths: paths}
		groups := rule.apply([]scsi.PortGroup{{ID: 1, State: scsi.Unavailable}, {ID: 2, State: scsi.ActiveOptimized}}, true)
		if groups[0].State != scsi.Unavailable || groups[1].State != scsi.ActiveNonOptimized {
			t.Errorf("paths %d: the groups are %+v", paths, groups)
		}
	}
}
