package points

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"
)

// Loss is what a point has and a later point lacks.
type Loss struct {
	Images   []string // VOLUME/PATH each
	Unmapped []string // the images that have lost their LUNs, whether or not they still exist
}

// Empty reports whether nothing is lost.
func (l Loss) Empty() bool { return len(l.Images)+len(l.Unmapped) == 0 }

// LossSince compares a stored point with the manifest of a later point. With byPath, an image without an NAA is
// recognized by its path.
func (r *Replica) LossSince(ctx context.Context, stored string, manifest json.RawMessage, byPath bool) (Loss, error) {
	later, err := decodeManifest(manifest)
	if err != nil {
		return Loss{}, err
	}
	return resultOn(r, func(g *groupVolume) (loss Loss, _ error) {
		earlier, err := g.readStored(ctx, pointsFolder, stored)
		if err != nil {
			return loss, err
		}
		present, mapped := map[string]bool{}, map[string]bool{}
		for _, d := range later.disks() {
			if !byPath && strings.HasPrefix(d.identity, "/") {
				d.identity = d.Key
			}
			for _, name := range []string{d.Key, d.identity} {
				present[name] = true
				mapped[name] = mapped[name] || d.mapped
			}
		}
		for _, d := range earlier.disks() {
			name := g.imageName(g.pathOf(d.path()))
			if !present[d.Key] && !present[d.identity] {
				loss.Images = append(loss.Images, name)
			}
			if d.mapped && !mapped[d.Key] && !mapped[d.identity] {
				loss.Unmapped = append(loss.Unmapped, name)
			}
		}
		return loss, nil
	})
}

// pointDisk is an image with its part of the setup.
type pointDisk struct {
	*pointImage
	identity string // its NAA, or else its path; unlike the key, it survives a move to another volume
	mapped   bool
}

func (m *pointManifest) disks() (disks []pointDisk) {
	naas, mapped := map[string]string{}, map[string]bool{}
	for _, im := range m.Setup.Images {
		naas[im.Path] = im.NAA
	}
	for _, t := range m.Setup.Targets {
		for _, l := range t.LUNs {
			mapped[l.Path] = true
		}
	}
	for i := range m.Images {
		if im := &m.Images[i]; im.Pending == 0 {
			disks = append(disks, pointDisk{im, cmp.Or(naas[im.Key], "/"+im.path()), mapped[im.Key]})
		}
	}
	return disks
}
