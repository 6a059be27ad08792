package archive

import (
	"context"
	"slices"
	"time"

	"lunar/appliance/api"
)

// rivalLife is how long a pending point counts as a run that is under way.
const rivalLife = 24 * time.Hour

// folderOwner is who has written a catalog. Older releases drop it, and then anybody may go on.
type folderOwner struct {
	Cluster string `json:"cluster"`
	Node    string `json:"node"`
}

// Claimant opens a volume's folder for a cluster. Copies of one disk have one ID and so one folder, which
// only one cluster may change: the one that wrote last, or one whose volume has the snapshot of the newest
// point, as after a move. The zero Claimant is not checked, and leaves the owner as it is.
type Claimant struct {
	Cluster, Node string
	Snapshots     []string // that the volume has for this destination
	TakeOver      bool     // the user says that the other cluster has stopped

	Folder string // if it may be another than the one that runs use

	ReadOnly    bool // claim nothing; the Writer may only Plan
	DeletesAll  bool // the files of uncataloged points go too
	LostCatalog bool // take a folder whose catalog is lost for one without points
}

// admit refuses a folder that is another cluster's. It returns that cluster's node if the folder changes hands.
func (by Claimant) admit(c *Catalog) (formerNode string, err error) {
	if by.Cluster == "" {
		return "", nil
	}
	if c.Owner != nil && c.Owner.Cluster != by.Cluster {
		formerNode = c.Owner.Node
		if p := c.newestPoint(); p != nil && !by.TakeOver && !slices.Contains(by.Snapshots, p.Snapshot) {
			return "", api.Errorf(api.Refused, "folder %s at the destination belongs to another cluster: "+
				"its node %s wrote point %s, whose snapshot is not here", c.folder, formerNode, p.Name).
				WithHint("two clusters with copies of one disk need separate destinations; if the other cluster " +
					"has stopped permanently, run lunarctl with --take-over once").WithReason(api.NeedsTakeOver)
		}
	}
	c.Owner = &folderOwner{by.Cluster, by.Node}
	return formerNode, nil
}

// newestPoint returns the last point that is written or may be under way, or nil.
func (c *Catalog) newestPoint() *Point {
	for _, p := range slices.Backward(c.Points) {
		if !p.Pending || time.Since(p.Taken) < rivalLife {
			return p
		}
	}
	return nil
}

// announce stores what opening the folder has changed, before files are deleted on that ground. A run of a former
// owner then stops before it misses one, and readers know of the merges that were settled. Without room it goes on.
func (w *Writer) announce(ctx context.Context) error {
	if w.FormerNode == "" && !w.settled || w.saves > 0 {
		return nil
	}
	if err := w.save(ctx); api.CodeOf(err) != api.Full {
		return err
	}
	return nil
}
