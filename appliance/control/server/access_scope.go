package server

import (
	"cmp"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/control/tokens"
)

// This file confines a volume's token: the checks of its requests. access_filter.go has its results.

// unchecked is the scope of a request that names no volume.
func unchecked(*checkedRequest) error { return nil }

// checkVolume refuses another volume in the same words whether it exists or not.
func (c *checkedRequest) checkVolume(volume string) error {
	if c.token.Covers(volume) {
		return nil
	}
	return api.Errorf(api.Forbidden, "token %s is not valid for volume %.100q", c.token.Name, volume).
		WithHint("it is valid for %s", strings.Join(c.token.Volumes, ", "))
}

// checkObjects checks names of the form VOLUME or VOLUME/PATH, and skips empty ones.
func (c *checkedRequest) checkObjects(names ...string) error {
	for _, name := range names {
		if name == "" || c.token.CoversObject(name) {
			continue
		}
		if volume, _, _ := strings.Cut(name, "/"); !c.token.Covers(volume) {
			return c.checkVolume(volume)
		}
		return api.Errorf(api.Forbidden, "token %s is not valid for %.200q", c.token.Name, name).
			WithHint("it is valid for what is in these folders: %s", strings.Join(c.token.Folders, ", "))
	}
	return nil
}

func pathVolume(c *checkedRequest) error { return c.checkVolume(c.r.PathValue("volume")) }

func queryVolume(c *checkedRequest) error {
	for _, name := range c.r.URL.Query()["volume"] {
		if volume, _, _ := strings.Cut(name, "/"); name != "" && !c.token.Covers(volume) {
			return c.checkVolume(volume)
		}
	}
	return nil
}

func newImageInScope(c *checkedRequest, r api.CreateImage) error {
	return c.checkObjects(r.Image, r.From)
}

func changedImageInScope(c *checkedRequest, r api.ChangeImage) error {
	return cmp.Or(pathVolume(c), c.checkObjects(r.Name))
}

func snapshotInScope(c *checkedRequest, r api.CreateSnapshot) error {
	return c.checkObjects(r.Images...)
}

func newTransferInScope(c *checkedRequest, r api.Transfer) error { return c.checkObjects(r.Image) }

func transferInScope(c *checkedRequest) error {
	image, err := c.s.o.Transfers.TransferImage(c.r.PathValue("id"))
	if err == nil && !c.token.CoversObject(image) {
		return api.Errorf(api.Forbidden, "that import or export is outside the volumes or folders of token %s",
			c.token.Name)
	}
	return err
}

// checkTarget refuses the request unless the target in its path satisfies allowed, now and when it
// is changed. rule completes the refusal's sentence.
func (c *checkedRequest) checkTarget(rule string, allowed func(tokens.TargetView) bool) error {
	ctx, err := c.s.o.Tokens.GuardTarget(c.r.Context(), c.r.PathValue("target"), func(t tokens.TargetView) error {
		if allowed(t) {
			return nil
		}
		return api.Errorf(api.Forbidden, "token %s %s", c.token.Name, rule)
	})
	if err == nil {
		c.r = c.r.WithContext(ctx)
	}
	return err
}

// ownTarget also refuses the token's own target once it has a LUN of another volume: the allow list
// would open that LUN.
func ownTarget(c *checkedRequest) error {
	return c.checkTarget("may only change targets that it created and that have no LUN of another volume",
		func(t tokens.TargetView) bool { return t.Made && len(t.Foreign) == 0 })
}

func newLUNInScope(c *checkedRequest, r api.Map) error {
	if err := c.checkObjects(r.Image); err != nil {
		return err
	}
	if r.Serial != "" || r.NAA != "" && r.NAA != api.NewNAA {
		return api.Errorf(api.Forbidden, "token %s may not choose a disk's identity, which could be that of another volume's disk", c.token.Name)
	}
	return c.checkTarget("may only map LUNs in targets that it created or that serve only its volumes",
		func(t tokens.TargetView) bool { return t.Made || len(t.Own) > 0 && len(t.Foreign) == 0 })
}

func lunInScope(c *checkedRequest) error {
	lun, err := parseLUN(&routeCall{r: c.r})
	if err != nil {
		return err
	}
	return c.checkTarget("may only unmap LUNs of its volumes", func(t tokens.TargetView) bool {
		return slices.Contains(t.Own, lun) || t.Made && !slices.Contains(t.Foreign, lun)
	})
}

// visibleTargetsKey is the context key of the set of target names that findTargets has found.
type visibleTargetsKey struct{}

// findTargets notes for the filters the targets that the token made or that have a LUN of its volumes.
func findTargets(c *checkedRequest) error {
	all, err := c.s.o.Targets.Targets(c.r.Context())
	if err != nil {
		return err
	}
	visible, err := c.s.o.Tokens.TargetsMade(c.r.Context(), all)
	if err != nil {
		return err
	}
	for i := range all {
		if slices.ContainsFunc(all[i].LUNs, func(l api.LUN) bool { return c.token.CoversObject(l.Image) }) {
			visible[all[i].Name] = true
		}
	}
	c.addValue(visibleTargetsKey{}, visible)
	return nil
}
