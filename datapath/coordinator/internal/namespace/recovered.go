package namespace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// A recovered image is a file that a repair has moved to lost+found. No list of images has it, so nothing snapshots,
// backs up or replicates it under that name. It can be described, opened, cloned and deleted, and Rename puts it back.
// Its snapshots stay at its former path meanwhile, and no other image can take that path from them.

// Recovered describes the recovered images, in the order of their paths.
func (ns *Namespace) Recovered(context.Context) (_ []protocol.RecoveredImage, err error) {
	if err := ns.term.Enter(); err != nil {
		return nil, err
	}
	defer ns.term.Exit(&err)
	all, err := ns.listRecovered()
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", filesystem.LostAndFound, filesystem.AsReadError(err))
	}
	return all, nil
}

func (ns *Namespace) listRecovered() (all []protocol.RecoveredImage, err error) {
	files, err := ns.fs.Walk(filesystem.LostAndFound)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP) {
		err = nil
	}
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		switch r, err := ns.describeRecovered(f.Path); {
		case err == nil:
			all = append(all, r)
		case !errors.Is(err, unix.ENOENT):
			all = append(all, protocol.RecoveredImage{Stat: protocol.Stat{Path: f.Path}})
		}
	}
	slices.SortFunc(all, func(a, b protocol.RecoveredImage) int { return strings.Compare(a.Path, b.Path) })
	_, err = ns.askSnapshotsForOrigins(all)
	return all, err
}

// describeRecovered returns ErrNotFound for a file in lost+found that is no image.
func (ns *Namespace) describeRecovered(p string) (protocol.RecoveredImage, error) {
	r, isImage, err := ns.vol.Tree.DescribeRecovered(p, ns.vol.Chains.Has)
	if err == nil && (!isImage || ns.departures.InTransit(r.ID)) {
		err = fmt.Errorf("%w: the file there is no recovered image", filesystem.ErrNotFound)
	}
	return r, err
}

// CheckRecovered refuses a path in lost+found that names no recovered image, and accepts any other path.
func (ns *Namespace) CheckRecovered(p string) error {
	if !filesystem.IsRecovered(p) {
		return nil
	}
	_, err := ns.describeRecovered(p)
	return err
}

// askSnapshotsForOrigins corrects the origins of images that have a chain. A user's snapshot follows each rename of its
// image, in every release, so its path is more reliable than the attribute. The snapshots of backups and replicas keep
// their paths, so the newest of these only stands in for a missing origin.
// It returns the origins that users' snapshots prove.
func (ns *Namespace) askSnapshotsForOrigins(all []protocol.RecoveredImage) (map[protocol.ImageID]string, error) {
	followed, newest := map[protocol.ImageID]string{}, map[protocol.ImageID]protocol.Snapshot{}
	chained := map[protocol.ImageID]bool{}
	for _, r := range all {
		if ns.vol.Chains.Has(r.ID) {
			chained[r.ID] = true
		}
	}
	if len(chained) == 0 {
		return followed, nil
	}
	names, err := ns.vol.Snapshots.Names()
	if err != nil {
		return nil, err
	}
	for _, name := range slices.DeleteFunc(names, chain.IsRecoveredName) { // their paths may be made up
		some, _ := ns.vol.Snapshots.List(name) // an unreadable snapshot tells nothing
		for _, s := range ns.vol.ExaminePoints(some) {
			switch id, known := ns.vol.Chains.ChainOf(s.ID); {
			case !known || !chained[id]:
			case !protocol.OwnerOf(name).Base:
				if owned, _ := ns.vol.Snapshots.Owns(s.Path, name, s.ID); owned { // an orphan follows no rename
					followed[id] = s.Path
				}
			case s.Taken > newest[id].Taken:
				newest[id] = s
			}
		}
	}
	for i, r := range all {
		all[i].Origin = cmp.Or(followed[r.ID], r.Origin, newest[r.ID].Path)
	}
	return followed, nil
}

// findHome returns the path whose snapshots belong to a recovered image that is put back at to. An origin that no
// snapshot proves may be outdated, and the snapshots there a later image's. So it counts only if there are no snapshots
// at to, and no other recovered image may have had that path. The caller holds NamesMu.
func (ns *Namespace) findHome(r protocol.RecoveredImage, to string) (string, error) {
	found := []protocol.RecoveredImage{r}
	proven, err := ns.askSnapshotsForOrigins(found)
	origin := found[0].Origin
	if err != nil || origin == to || proven[r.ID] != "" {
		return origin, err
	}
	owned, err := ns.vol.Snapshots.OwnedPathsAt(to)
	if err != nil {
		return "", err
	}
	if len(owned) > 0 {
		return to, ns.CheckNotAwaited(owned, r.ID)
	}
	if origin == "" {
		return to, nil
	}
	all, err := ns.listRecovered()
	if err != nil {
		return "", filesystem.AsReadError(err)
	}
	for _, other := range all {
		if other.ID != r.ID && (other.Origin == origin || other.Origin == "") {
			return to, nil
		}
	}
	return origin, nil
}

// CheckNotAwaited refuses to make orphans of the snapshots at paths while a recovered image other than except has lost
// one of these paths. The caller holds NamesMu.
func (ns *Namespace) CheckNotAwaited(paths []string, except protocol.ImageID) error {
	all, err := ns.listRecovered()
	if err != nil {
		return filesystem.AsReadError(err)
	}
	for _, r := range all {
		if r.ID != except && slices.Contains(paths, r.Origin) && ns.vol.Tree.IDAt(r.Origin) == 0 {
			return fmt.Errorf("the name %s %w: a repair has moved that image to %s: put it back with "+
				"`lunarctl image recover`, or delete it", r.Origin, filesystem.ErrInUse, r.Path)
		}
	}
	return nil
}

// changeSource is ChangeImage for a change that also accepts a recovered image.
func (ns *Namespace) changeSource(ctx context.Context, m protocol.Meta, p, operation string, fn func() error) error {
	if !filesystem.IsRecovered(p) {
		return ns.vol.ChangeImage(ctx, m, p, operation, fn)
	}
	return ns.vol.ChangeAndExplain(ctx, m, "image "+p, operation, func() error {
		if ns.vol.Tree.IDAt(p) == 0 { // fn refuses the call, or recognizes a retry
			return fn()
		}
		if err := ns.CheckRecovered(p); err != nil {
			return err
		}
		return fn()
	})
}

// putBack is Rename for a recovered image. The caller holds NamesMu.
func (ns *Namespace) putBack(ctx context.Context, m protocol.Meta, from, to string) error {
	if _, there, err := catalog.LookUp(ns.fs, m, from); err != nil {
		return err
	} else if !there { // a retry; the folder of from may be gone
		return ns.vol.Tree.ConfirmMoved(m, to, to)
	}
	r, err := ns.describeRecovered(from)
	if err != nil {
		return err
	}
	home, err := ns.findHome(r, to)
	if err != nil {
		return err
	}
	if err := ns.AwaitRemovable(ctx, from); err != nil {
		return err
	}
	if err := ns.awaitSnapshotsAt(ctx, home, to); err != nil {
		return err
	}
	if err := ns.vol.Unsealed(r.ID, func() error { return ns.vol.Tree.PutBack(r.ID, from, home, to) }); err != nil {
		return err
	}
	ns.NoteOrigin(to)
	for dir := path.Dir(from); dir != filesystem.LostAndFound && ns.fs.Remove(dir, unix.AT_REMOVEDIR) == nil; {
		dir = path.Dir(dir)
	}
	return nil
}

// OpenSettled opens an image, but no file in transit.
func (ns *Namespace) OpenSettled(p string) (*os.File, protocol.Stat, error) {
	if err := ns.CheckRecovered(p); err != nil {
		return nil, protocol.Stat{}, err
	}
	f, st, err := ns.fs.OpenImage(p)
	if err == nil && ns.departures.InTransit(st.ID) {
		err = fmt.Errorf("%w: it is on another volume", filesystem.ErrNotFound)
		return nil, protocol.Stat{}, errors.Join(err, f.Close())
	}
	return f, st, err
}
