package snapshot

import (
	"path"

	"lunar/datapath/protocol"
)

// Parts divides sorted paths among snapshots. It keeps the images of a folder together where it can,
// since they may be the disks of one guest.
func Parts(paths []string) (parts [][]string) {
	for len(paths) > protocol.MaxSnapshotImages {
		n := protocol.MaxSnapshotImages
		for i := n; i > protocol.MaxSnapshotImages/2; i-- {
			if path.Dir(paths[i]) != path.Dir(paths[i-1]) {
				n = i
				break
			}
		}
		parts, paths = append(parts, paths[:n:n]), paths[n:]
	}
	if len(paths) > 0 {
		parts = append(parts, paths)
	}
	return parts
}
