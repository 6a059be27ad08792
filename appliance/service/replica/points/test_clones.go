package points

import (
	"cmp"
	"context"
	"errors"
	"path"
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/service/images"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/setup"
	"lunar/iscsi"
)

const (
	testPurpose      = "test"
	testTargetPrefix = "iqn.2026-01.lunar.replica-test:"
)

var notInTargetName = regexp.MustCompile(`[^a-z0-9.-]`)

func isTestTarget(name string) bool { return strings.HasPrefix(name, testTargetPrefix) }

func (g *Group) testFolder() string { return path.Join(TestFolder, g.Name) }

// TestTarget returns the name of the target that has the replica's test clones. If the replica's name has to be
// changed for that, its ID keeps it apart from others.
func (g *Group) TestTarget() string {
	name := notInTargetName.ReplaceAllString(strings.ToLower(g.Name), "-")
	if name != g.Name {
		name += ":" + g.ID
	}
	return testTargetPrefix + name
}

// StartTest clones the images of p, with identities of their own, and maps them to the test target, to which
// only the initiators in allow may log in. Those that no LUN can have come last in the result, whose Since is
// not set. After a failure, EndTest removes what was made.
func (r *Replica) StartTest(
	ctx context.Context, p roles.Point, allow []string, chap *api.AttachmentCHAP,
) (api.ReplicaTest, error) {
	return resultOn(r, func(g *groupVolume) (out api.ReplicaTest, err error) {
		target := setup.Target{Name: g.TestTarget(), Restricted: true, CHAP: (*setup.CHAP)(chap)}
		for _, name := range allow {
			target.Allow = append(target.Allow, strings.ToLower(name))
		}
		slices.Sort(target.Allow)
		target.Allow = slices.Compact(target.Allow)
		if err := g.checkTestTarget(ctx, target); err != nil {
			return out, err
		}
		c, err := g.newClones(ctx, p, g.testFolder(), testPurpose)
		if err != nil {
			return out, err
		}
		if len(c.made) > 0 { // they may be of another point
			return out, g.errTesting()
		}
		d, test := c.testSetup(target)
		plan, err := g.deps.Setups.Plan(ctx, g.VolumeID, d, setupParts)
		if err == nil {
			err = c.makeAll(ctx)
		}
		if err == nil {
			err = g.deps.Setups.Apply(ctx, plan)
		}
		test.Point = p.Name()
		return test, err
	})
}

func (g *Group) errTesting() error {
	return api.Errorf(api.Exists, "clones or a target from a test of replica %s already exist", g.Name).
		WithHint("end the test: lunarctl replica test %s --end", g.Name)
}

func (g *groupVolume) checkTestTarget(ctx context.Context, t setup.Target) error {
	for _, name := range append([]string{t.Name}, t.Allow...) {
		if err := iscsi.ValidName(name); err != nil {
			return err
		}
	}
	if len(t.Allow) > records.MaxAllow {
		return api.Errorf(api.Invalid, "a target allows at most %d initiators", records.MaxAllow)
	}
	_, err := g.deps.DB.Target(ctx, t.Name)
	if errors.Is(err, store.ErrNotFound) {
		return nil
	}
	return cmp.Or(err, g.errTesting())
}

// testSetup gives the target the images that were disks at the other site, and then as many others as fit.
func (c *pointClones) testSetup(t setup.Target) (*setup.Description, api.ReplicaTest) {
	wasDisk := map[string]bool{}
	for _, im := range c.point.Setup.Images {
		wasDisk[im.Path] = true
	}
	var keys []string
	for _, disks := range []bool{true, false} {
		for i := range c.point.Images {
			if im := &c.point.Images[i]; wasDisk[im.Key] == disks && c.canBeMapped(im) {
				keys = append(keys, im.Key)
			}
		}
	}
	numbers := testNumbers(c.point.Setup.Targets, keys)
	d, test := &setup.Description{SectorSize: c.point.Setup.SectorSize}, api.ReplicaTest{Target: t.Name}
	var unmapped []string
	for i := range c.point.Images {
		im := &c.point.Images[i]
		at := c.placeOf(&im.pointEntry)
		lun, ok := numbers[im.Key]
		if !ok {
			unmapped = append(unmapped, c.imageName(at))
			continue
		}
		id := records.NewDiskID()
		d.Images = append(d.Images, setup.Image{Path: at, NAA: id.NAA, Serial: id.Serial})
		t.LUNs = append(t.LUNs, setup.LUN{Number: lun.Number, Path: at})
		lun.Image = c.imageName(at)
		test.LUNs = append(test.LUNs, lun)
	}
	slices.SortFunc(test.LUNs, func(a, b api.ReplicaTestLUN) int { return cmp.Compare(a.Number, b.Number) })
	for _, lun := range test.LUNs {
		test.Images = append(test.Images, lun.Image)
	}
	test.Images = append(test.Images, unmapped...)
	d.Targets = []setup.Target{t}
	return d, test
}

// testNumbers numbers as many of the images with these keys as fit into one target. An image keeps its number in
// production, unless an image of an earlier target has that. The others get numbers that production has not used, as
// long as there are any.
func testNumbers(production []setup.Target, keys []string) map[string]api.ReplicaTestLUN {
	wanted, original := map[string]bool{}, map[string]*uint16{}
	for _, key := range keys {
		wanted[key] = true
	}
	out := map[string]api.ReplicaTestLUN{}
	var taken, used [records.MaxLUNs]bool
	for i := range production {
		for _, u := range production[i].OtherNumbers {
			used[u.Number] = true
		}
		for _, l := range production[i].LUNs {
			used[l.Number] = true
			original[l.Path] = cmp.Or(original[l.Path], &l.Number)
			if _, done := out[l.Path]; wanted[l.Path] && !done && !taken[l.Number] {
				taken[l.Number] = true
				out[l.Path] = api.ReplicaTestLUN{Number: l.Number, Production: &l.Number}
			}
		}
	}
	var free []uint16
	for _, wasUsed := range []bool{false, true} {
		for number := range uint16(records.MaxLUNs) {
			if !taken[number] && used[number] == wasUsed {
				free = append(free, number)
			}
		}
	}
	for _, key := range keys {
		if _, done := out[key]; !done && len(free) > 0 {
			out[key] = api.ReplicaTestLUN{Number: free[0], Production: original[key]}
			free = free[1:]
		}
	}
	return out
}

// EndTest removes the test clones and their LUNs, if there are any. Other files in their folder stay, as does a
// clone that was moved out of it.
func (r *Replica) EndTest(ctx context.Context, force bool) error {
	return r.onVolume(func(g *groupVolume) error {
		clones, err := g.findTestClones(ctx)
		if err != nil {
			return err
		}
		targets, err := g.targetsOf(ctx, clones)
		if err == nil && !force {
			err = g.checkNoHost(ctx, targets, "lunarctl replica test "+g.Name+" --end --force")
		}
		if err == nil {
			err = g.unmap(ctx, clones)
		}
		if err != nil {
			return err
		}
		for at := range clones {
			if err := g.onceClosed(ctx, at, func() error { return g.removeOne(ctx, at) }); err != nil {
				return err
			}
		}
		g.removeEmptyFolders(ctx, g.testFolder())
		_ = g.removeOne(ctx, TestFolder) // if it is empty
		return g.removeEmptyTestTarget(ctx)
	})
}

func (g *groupVolume) findTestClones(ctx context.Context) (imagePaths, error) {
	all, err := g.io.List(ctx)
	if err != nil {
		return nil, err
	}
	clones := imagePaths{}
	for _, f := range all {
		if !images.IsWithin(f.Path, g.testFolder()) {
			continue
		}
		mark, err := readMark(ctx, g.io, f.Path, 0) // a revert makes another file
		if ignoreAbsent(err) != nil {
			return nil, err
		}
		if mark.replica == g.ID && mark.purpose == testPurpose {
			clones[f.Path] = true
		}
	}
	return clones, nil
}

func (g *groupFiles) removeEmptyFolders(ctx context.Context, at string) {
	all, err := g.io.Folder(ctx, at)
	for i := range all {
		if isFolder(&all[i]) {
			g.removeEmptyFolders(ctx, all[i].Path)
		}
	}
	if err == nil {
		_ = g.removeOne(ctx, at)
	}
}

// removeEmptyTestTarget is for a target whose LUNs were unmapped by hand.
func (g *groupVolume) removeEmptyTestTarget(ctx context.Context) error {
	t, err := g.deps.DB.Target(ctx, g.TestTarget())
	if errors.Is(err, store.ErrNotFound) {
		return nil
	}
	if err != nil || len(t.LUNs) > 0 {
		return err
	}
	return g.deps.Targets.DeleteTarget(ctx, t.Name, true)
}
