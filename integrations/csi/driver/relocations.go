package driver

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
)

// After a failover, the images have other names than their IDs. ControllerOptions.Relocated translates all IDs,
// including those of new volumes, which therefore stay valid after the failback.
//
// Without that option, the driver cannot tell whether it serves the other site's Kubernetes cluster or this site's.
// It then follows a replica only for an existing image with a generated name, which is unique, and deletes nothing.

// relocation says that what an ID has at or below from is now at or below to.
type relocation struct{ from, to string }

// parseRelocations reads OLD=NEW pairs, and puts the most specific pair first.
func parseRelocations(pairs []string) (all []relocation, _ error) {
	for _, pair := range pairs {
		from, to, _ := strings.Cut(pair, "=")
		r := relocation{strings.TrimRight(from, "/"), strings.TrimRight(to, "/")}
		repeats := func(o relocation) bool { return o.from == r.from }
		if checkVolumeID(r.from+"/x") != nil || checkVolumeID(r.to+"/x") != nil || slices.ContainsFunc(all, repeats) {
			return nil, fmt.Errorf(
				"relocated %q: write OLD=NEW once for each volume or folder, such as Volume1=Volume1/south", pair)
		}
		all = append(all, r)
	}
	slices.SortStableFunc(all, func(a, b relocation) int { return len(b.from) - len(a.from) })
	return all, nil
}

// rebase replaces the volume, folder or image at the start of a name.
func rebase(name, from, to string) (_ string, ok bool) {
	rest, ok := strings.CutPrefix(name, from)
	return to + rest, ok && (rest == "" || rest[0] == '/' || rest[0] == '@')
}

func inPool(pool, id string) string { return pool + strings.TrimPrefix(id, poolOf(id)) }

// presentName applies the first relocation that fits.
func presentName(all []relocation, id string) string {
	for _, r := range all {
		if name, ok := rebase(id, r.from, r.to); ok {
			return name
		}
	}
	return id
}

// idOf is the inverse of presentName. It returns "" for a name that no ID leads to.
func (c *Controller) idOf(name string) string {
	for _, r := range c.relocated {
		if id, ok := rebase(name, r.to, r.from); ok && presentName(c.relocated, id) == name {
			return id
		}
	}
	if presentName(c.relocated, name) != name {
		return ""
	}
	return name
}

// relocate is presentName, but also finds a volume that had moved to a relocated pool. Its forward came with it.
func relocate(ctx context.Context, client *api.Client, all []relocation, id string) (string, error) {
	for _, r := range all {
		name, ok := rebase(inPool(poolOf(r.from), id), r.from, r.to)
		if !ok || poolOf(r.from) == poolOf(id) {
			continue
		}
		image, _, _ := strings.Cut(name, "@")
		forwards, err := client.Forwards(ctx, strings.TrimPrefix(image, poolOf(image)+"/"))
		leads := func(f api.Forward) bool {
			return (f.Image == image || slices.Contains(f.Names, image)) && slices.Contains(f.Names, inPool(poolOf(id), image))
		}
		if err != nil || slices.ContainsFunc(forwards, leads) {
			return name, err
		}
	}
	return presentName(all, id), nil
}

// imageLocator follows the moves within a site.
type imageLocator func(ctx context.Context, client *api.Client, name string) (string, error)

// resolve returns the present name of a volume or a snapshot.
func (c *Controller) resolve(
	ctx context.Context, client *api.Client, id string, find imageLocator,
) (name string, err error) {
	switch image, _, _ := strings.Cut(id, "@"); {
	case checkVolumeID(image) != nil:
		return id, nil //nolint:nilerr // the caller refuses it
	case len(c.relocated) == 0 && c.owns(id) && kubernetesName.MatchString(strings.TrimSuffix(path.Base(image), ".img")):
		name, err = findReplicated(ctx, client, image)
		name += id[len(image):]
	default:
		name, err = relocate(ctx, client, c.relocated, id)
	}
	if err != nil {
		return "", err
	}
	return find(ctx, client, name)
}

// findReplicated returns the image that a failover has brought for a missing volume, or else the ID.
func findReplicated(ctx context.Context, client *api.Client, id string) (string, error) {
	places, err := client.ReplicaPlaces(ctx)
	if err != nil {
		return "", err
	}
	var served []relocation
	for _, p := range places {
		if p.Guest && hasImages(p) {
			served = append(served, relocation{p.Remote, p.Local})
		}
	}
	name, err := relocate(ctx, client, served, id)
	if err != nil || name == id {
		return id, err
	}
	if _, err := client.Image(ctx, id); !isNotFound(err) && api.CodeOf(err) != api.Forbidden {
		return id, err
	}
	moved, _, err := findForward(ctx, client, name)
	if err != nil {
		return "", err
	}
	if _, err = client.Image(ctx, moved); isNotFound(err) {
		return id, nil
	}
	return name, err
}

func hasImages(p api.ReplicaPlace) bool {
	return p.Role == api.ReplicaPrimary || p.Role == api.ReplicaStale
}

// checkNotStandby refuses a name whose image would be at the other site. Such an image is not deleted, and a new image
// there would block the next failover.
func checkNotStandby(ctx context.Context, client *api.Client, name string) error {
	places, err := client.ReplicaPlaces(ctx)
	for _, p := range places {
		if _, within := rebase(name, p.Local, ""); within && !hasImages(p) {
			return status.Errorf(codes.FailedPrecondition,
				"%s belongs to replica %s, and this site is not the primary: point the driver at the primary", name, p.Replica)
		}
	}
	return err
}

// classPool completes a storage class's volume if only one place is relocated.
func (c *Controller) classPool(volume string) string {
	if volume == "" && len(c.relocated) == 1 {
		volume = poolOf(c.relocated[0].from)
	}
	return volume
}

// newID returns the ID of a new volume with that file path. present is the name of the source, which may be empty.
func (c *Controller) newID(
	ctx context.Context, client *api.Client, class, source, present, file string,
) (string, error) {
	if source != "" && (class == "" || class == poolOf(source)) { // a clone shares blocks, so it follows its source
		class = poolOf(cmp.Or(c.idOf(present), present))
	}
	if class = c.classPool(class); class != "" && !strings.Contains(class, "/") {
		return class + "/" + file, nil
	}
	pool, err := findPool(ctx, client, class)
	return pool.Name + "/" + file, err
}

func errNotRelocated(id, name string) error {
	return status.Errorf(codes.FailedPrecondition, "%s may be %s after a failover: set the driver's relocated option",
		id, name)
}

// checkNotInferred refuses to delete an object that only a guess connects with its ID.
func (c *Controller) checkNotInferred(ctx context.Context, client *api.Client, id, name string) error {
	if len(c.relocated) > 0 || name == id {
		return nil
	}
	moved, _, err := findForward(ctx, client, id)
	if err == nil && moved != name {
		return errNotRelocated(id, name)
	}
	return err
}

// checkNotAttachedElsewhere refuses to confirm the detach of a missing image while the driver has attached a namesake,
// as after the deletion of the replica through which the driver had found the image.
func (c *Controller) checkNotAttachedElsewhere(ctx context.Context, client *api.Client, id, name string) error {
	if _, err := client.Image(ctx, name); !isNotFound(err) {
		return nil
	}
	all, err := collect(ctx, c, "", (*api.Client).Attachments)
	own := func(h api.AttachedHost) bool { return strings.HasPrefix(h.Name, c.hostName("")) }
	for _, a := range all {
		if strings.HasSuffix(a.Image, inPool("", id)) && slices.ContainsFunc(a.Hosts, own) {
			return errNotRelocated(id, a.Image)
		}
	}
	return err
}
