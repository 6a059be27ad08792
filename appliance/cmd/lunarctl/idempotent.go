package main

import (
	"context"
	"errors"
	"path/filepath"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/oldwording"
)

// Commands are idempotent, so that a script can run twice: they succeed if the requested state
// holds already. They fail where success would imply more: that an image with data is new, that a
// snapshot is current, that a backup was complete, or that a disk may be removed.

// alreadyGone reports whether err is NotFound although the object's parent exists.
func alreadyGone(err error, findParent func() error) bool {
	return api.CodeOf(err) == api.NotFound && findParent() == nil
}

// reportDeletion reports the result err of deleting an image or a snapshot.
func (c *cli) reportDeletion(ctx context.Context, name string, err error) error {
	volume := func() error {
		_, err := c.client.Volume(ctx, name[:strings.IndexAny(name+"/", "/@")])
		return err
	}
	if alreadyGone(err, volume) {
		return c.printDone("there is no %s: nothing to delete", name)
	}
	return firstError(err, func() error { return c.printDone("%s is deleted", name) })
}

// createdAlready returns the existing image that made r fail, if it is what r would have created.
func (c imageCommands) createdAlready(ctx context.Context, r api.CreateImage, refused error) *api.Image {
	if api.CodeOf(refused) != api.Exists || r.Thick {
		return nil
	}
	i, err := c.client.Image(ctx, r.Image)
	if err != nil || i.Size != r.Size || i.Allocated > 0 {
		return nil
	}
	return &i
}

// disallow removes an initiator from a target's allow list. It fails for a target without a list,
// because the initiator could still log in.
func (c targetCommands) disallow(ctx context.Context, target, initiator string, force bool) error {
	err := c.client.DisallowInitiator(ctx, target, initiator, force)
	if api.CodeOf(err) == api.NotFound && !strings.EqualFold(initiator, "all") {
		if t, findErr := c.findTarget(ctx, target); findErr == nil && t.Restricted {
			return c.printDone("%s: %s was not on the list", target, initiator)
		}
	}
	return firstError(err, func() error { return c.printDone("%s: %s was removed from the list", target, initiator) })
}

// addedAlready returns the existing volume that made r fail, if it is what r would have created. It
// returns nil with --force, where the user expects the device to change.
func (c volumeCommands) addedAlready(ctx context.Context, r api.AddVolume, refused error) *api.Volume {
	refusal, ok := errors.AsType[*api.Error](refused)
	if !ok || r.Force {
		return nil
	}
	oldwording.CompleteError(refusal) // Until 0.10: 0.8 sends no reason.
	if refusal.Reason != api.AlreadyVolume {
		return nil
	}
	all, err := c.client.Volumes(ctx)
	if err != nil {
		return nil
	}
	device := realPath(r.Device)
	for i := range all {
		// Only the node can tell whether the device holds the volume.
		v := &all[i]
		isIt := realPath(v.Device) == device && v.Name == refusal.Subject
		if isIt && (r.Name == "" || r.Name == v.Name) && (r.Format == "" || r.Format == v.FileSystem) {
			return v
		}
	}
	return nil
}

// realPath follows links such as those in /dev/disk.
func realPath(path string) string {
	if to, err := filepath.EvalSymlinks(path); err == nil {
		return to
	}
	return path
}
