package points

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/service/replica/roles"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// storedPoint is the file of a point, or of a release's plan: the manifest, and what only this site knows.
type storedPoint struct {
	pointManifest
	Label    roles.Point `json:"label"`
	Secrets  []byte      `json:"secrets,omitempty"` // of the targets, sealed; Setup lacks them
	Warnings []string    `json:"warnings,omitempty"`
	Folder   string      `json:"folder,omitempty"` // the group's, in a plan: it may outlive the replica's record

	// These are in the order of Images.
	Files []protocol.ImageID `json:"files,omitempty"` // in the snapshots; a plan has none
	Live  []protocol.ImageID `json:"live,omitempty"`  // of which the point was taken; none if it was received
}

// storedForm keeps a name fit for a file and for a snapshot.
var storedForm = regexp.MustCompile(`^[0-9a-z][0-9a-z._]{0,33}$`)

func checkStored(stored string) error {
	if !storedForm.MatchString(stored) {
		return api.Errorf(api.Invalid, "%.40q is not a valid point name", stored)
	}
	return nil
}

// setLabel gives the point its label, with the number and the size of its images.
func (s *storedPoint) setLabel(p roles.Point) {
	p.Images, p.Joining, p.Size = 0, 0, 0
	for i := range s.Images {
		if s.Images[i].Pending > 0 {
			p.Joining++
			continue
		}
		p.Images++
		p.Size += s.Images[i].Size
	}
	s.Label = p
}

// readStored reads a point or a plan, and checks it as if it came from the other site.
func (g *groupVolume) readStored(ctx context.Context, folder, stored string) (*storedPoint, error) {
	if err := checkStored(stored); err != nil {
		return nil, err
	}
	s := &storedPoint{}
	err := g.readFile(ctx, g.own(folder, stored), s)
	if s.Version > latestVersion {
		return nil, errLaterRelease
	}
	if err == nil && !s.isSound(folder, stored) {
		err = errDamaged
	}
	if err != nil {
		return nil, fmt.Errorf("the manifest of point %s: %w", stored, err)
	}
	return s, nil
}

func (s *storedPoint) isSound(folder, stored string) bool {
	needed := s.Files
	if folder == plansFolder {
		needed = s.Live
	}
	return s.Label.Stored == stored && len(needed) == len(s.Images) &&
		(len(s.Live) == 0 || len(s.Live) == len(s.Images)) && s.check() == nil
}

// writeStored stores a point or a plan, with its secrets sealed. It fails if there is one of that name.
func (g *groupVolume) writeStored(ctx context.Context, folder string, s *storedPoint) error {
	sealed, description, secrets := *s, *s.Setup, map[string][2]string{}
	sealed.Setup, description.Targets = &description, slices.Clone(description.Targets)
	for i, t := range description.Targets {
		if t.CHAP != nil {
			c := *t.CHAP
			secrets[t.Name], c.Secret, c.MutualSecret = [2]string{c.Secret, c.MutualSecret}, "", ""
			description.Targets[i].CHAP = &c
		}
	}
	data, err := json.Marshal(secrets)
	if err != nil {
		return err
	}
	sealed.Secrets = g.deps.DB.Seal(members.Secret(data), g.sealLabel())
	return g.writeFile(ctx, g.own(folder, s.Label.Stored), &sealed)
}

func (g *Group) sealLabel() string { return "replica " + g.ID + " secrets" }

// unseal puts the secrets back. Without the cluster's key they stay empty, which closes their targets.
func (g *groupVolume) unseal(s *storedPoint) (ok bool) {
	var secrets map[string][2]string
	data, err := g.deps.DB.Unseal(s.Secrets, g.sealLabel())
	if err != nil || json.Unmarshal([]byte(data), &secrets) != nil {
		return false
	}
	for _, t := range s.Setup.Targets {
		if t.CHAP != nil {
			t.CHAP.Secret, t.CHAP.MutualSecret = secrets[t.Name][0], secrets[t.Name][1]
		}
	}
	return true
}

// wholePoint is a point with the files of all its images.
type wholePoint struct {
	*storedPoint
	files []protocol.Snapshot // in the order of Images
}

// errBroken is why a point that has a manifest cannot be used.
var errBroken = fmt.Errorf("one of its snapshots was deleted or is damaged: %w", fs.ErrNotExist)

// errUnverified is errBroken for a point that an administrator can still test or fail over to.
var errUnverified = filesystem.NewSentinel("it is unverified; a test or failover needs --unverified", errBroken)

// isLost reports whether err says that a point is gone or broken for good.
func isLost(err error) bool { return isAbsent(err) || errors.Is(err, errDamaged) }

// readWhole reads a point, and finds its files among the snapshots.
func (g *groupVolume) readWhole(ctx context.Context, snapshots *snapshotIndex, stored string) (*wholePoint, error) {
	return g.readAccepted(ctx, snapshots, stored, false)
}

// readAccepted is readWhole that can also accept an unverified point.
func (g *groupVolume) readAccepted(
	ctx context.Context, snapshots *snapshotIndex, stored string, unverified bool,
) (*wholePoint, error) {
	s, err := g.readStored(ctx, pointsFolder, stored)
	if err != nil {
		return nil, err
	}
	if err := snapshots.load(ctx); err != nil {
		return nil, err
	}
	files, condition := snapshots.find(s.Files)
	switch {
	case condition == roles.Broken:
		return nil, fmt.Errorf("point %s: %w", s.Label.Name(), errBroken)
	case condition == roles.Unverified && !unverified:
		return nil, fmt.Errorf("point %s: %w", s.Label.Name(), errUnverified)
	}
	return &wholePoint{s, files}, nil
}

// makeOnce calls create unless the point has a manifest, and returns the point's label.
func (g *groupVolume) makeOnce(ctx context.Context, stored string, create func() error) (roles.Point, error) {
	if err := checkStored(stored); err != nil {
		return roles.Point{}, err
	}
	made, err := g.exists(ctx, g.own(pointsFolder, stored))
	if err == nil && !made {
		err = create()
	}
	if err != nil {
		return roles.Point{}, err
	}
	snapshots := g.newSnapshotIndex()
	p, err := g.readWhole(ctx, snapshots, stored)
	if err != nil {
		return roles.Point{}, err
	}
	_ = snapshots.remove(ctx, stored, p.files) // those of other tries; or Drop does
	g.removeOldTmp(ctx)
	return p.Label, nil
}

// Manifest implements roles.Volume.
func (r *Replica) Manifest(ctx context.Context, p roles.Point) (json.RawMessage, error) {
	return resultOn(r, func(g *groupVolume) (json.RawMessage, error) {
		s, err := g.readStored(ctx, pointsFolder, p.Stored)
		if err != nil {
			return nil, err
		}
		if !g.unseal(s) {
			g.recordWarning(ctx, "point "+p.Name()+" is sent without its CHAP secrets, which cannot be decrypted")
		}
		if p.Final {
			s.Remarks = remarksOf(s.Warnings)
		}
		return json.Marshal(&s.pointManifest)
	})
}
