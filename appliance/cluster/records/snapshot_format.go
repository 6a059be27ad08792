package records

import (
	"cmp"
	"fmt"
)

// The values of Volume.SnapshotFormat. The API has the same names.
const (
	FormatReflink         = "reflink"
	FormatCopyBeforeWrite = "copy-before-write"

	// DefaultSnapshotFormat is the format of a volume for which the user has chosen none.
	DefaultSnapshotFormat = FormatCopyBeforeWrite
)

// NewSnapshotFormat returns the format that the volume's new snapshots should have, or "" if it can have no snapshots.
func (v *Volume) NewSnapshotFormat() string {
	if !v.Abilities().Snapshots {
		return ""
	}
	return cmp.Or(v.SnapshotFormat, DefaultSnapshotFormat)
}

// NeedsCopyBeforeWrite reports whether a node without that feature must stay out of the cluster. The default format
// alone keeps no node out: while such a node is a member, the volume takes reflink snapshots.
func (v *Volume) NeedsCopyBeforeWrite() bool {
	return v.HasChains || v.SnapshotFormat == FormatCopyBeforeWrite
}

// RefuseOlderNode returns the error for a node that lacks the feature copy-before-write. The advice is a part of the
// text, since an older node shows nothing else.
func (v *Volume) RefuseOlderNode(node string) error {
	return fmt.Errorf("node %s lacks the feature copy-before-write, which the snapshots of volume %s need: "+
		"upgrade the node, or run `lunarctl snapshot convert %[2]s` on an upgraded node", node, v.Name)
}
