package export

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/iscsi"
)

// attachedPrefix begins the names of the targets that AttachImage makes. Only the name marks them.
const attachedPrefix = store.AttachedPrefix

const (
	maxAttached      = 2048 // images with hosts; they do not count towards maxTargets
	maxHostName      = 255  // bytes
	maxHostAddresses = 32
	readableSuffix   = 48 // bytes of an image's path that its target's name shows
)

var notInTargetName = regexp.MustCompile(`[^a-z0-9.]+`)

func isAttached(target string) bool { return strings.HasPrefix(target, attachedPrefix) }

// attachedTarget returns the name of an image's target. Hosts store it, so it must never change.
func attachedTarget(volumeID, path string) string {
	readable := notInTargetName.ReplaceAllString(strings.ToLower(path), "-")
	sum := sha256.Sum256([]byte(volumeID + "/" + path))
	return fmt.Sprintf("%s%s:%x", attachedPrefix, readable[max(0, len(readable)-readableSuffix):], sum[:12])
}

// Attachments serves GET /v1/volumes/{volume}/attachments.
func (svc *Service) Attachments(ctx context.Context, volume string) ([]api.Attachment, error) {
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return nil, err
	}
	all, err := svc.deps.DB.SharedTargets(ctx)
	out := []api.Attachment{}
	for i := range all {
		if l, ok := all[i].LUN(0); ok && l.VolumeID == v.ID && isAttached(all[i].Name) {
			image, _ := imageName(volume, l.Path)
			out = append(out, svc.describeAttachment(ctx, v, image, all[i]))
		}
	}
	return out, operation.APIError(err)
}

// Attachment serves GET /v1/images/{volume}/{path}/attachment.
func (svc *Service) Attachment(ctx context.Context, volume, path string) (api.Attachment, error) {
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return api.Attachment{}, err
	}
	name, err := svc.attachedName(ctx, v, path)
	if err != nil {
		return api.Attachment{}, err
	}
	t, err := svc.deps.DB.Target(ctx, name)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return api.Attachment{}, operation.APIError(err)
	}
	t.Name = name
	return svc.describeAttachment(ctx, v, volume+"/"+path, &t), nil
}

func (svc *Service) describeAttachment(ctx context.Context, v *volumes.Volume, image string, t *records.Target) api.Attachment {
	l, _ := t.LUN(0)
	out := api.Attachment{
		Image: image, Target: t.Name, NAA: l.NAA, Serial: l.Serial,
		Portals: svc.portalsFor(ctx, v.ID, t), Hosts: []api.AttachedHost{},
	}
	if t.CHAP != nil {
		out.CHAPUser = t.CHAP.User
	}
	for _, initiator := range t.Allow {
		stored := t.Hosts[initiator]
		h := api.AttachedHost{Initiator: initiator, Name: stored.Name, Alias: stored.Alias}
		for _, a := range stored.Addresses {
			h.Addresses = append(h.Addresses, a.String())
		}
		out.Hosts = append(out.Hosts, h)
	}
	return out
}

// AttachedInitiators returns the initiator names of all attached hosts. Aliases are left out: they are the same on
// every host, and are bound to addresses.
func (svc *Service) AttachedInitiators() map[string]bool {
	svc.deps.Exports.mu.RLock()
	defer svc.deps.Exports.mu.RUnlock()
	names := map[string]bool{}
	for name, t := range svc.deps.Exports.targets {
		if !isAttached(name) {
			continue
		}
		for _, initiator := range t.record.Allow {
			names[initiator] = true
		}
	}
	return names
}

// parseHost checks a request's host and converts it to the stored form.
func parseHost(r *api.AttachedHost) (records.Host, error) {
	h := records.Host{Name: r.Name, Alias: strings.ToLower(r.Alias)}
	err := iscsi.ValidName(r.Initiator)
	if err == nil && r.Alias != "" {
		err = iscsi.ValidName(r.Alias)
	}
	switch {
	case err != nil:
		return h, operation.APIError(err)
	case len(r.Name) > maxHostName || strings.ContainsFunc(r.Name, unicode.IsControl):
		return h, api.Errorf(api.Invalid, "a host name can have at most %d bytes and no control characters",
			maxHostName)
	case (r.Alias == "") != (len(r.Addresses) == 0) || len(r.Addresses) > maxHostAddresses:
		return h, api.Errorf(api.Invalid, "specify an alias together with 1 to %d addresses, or neither",
			maxHostAddresses)
	}
	for _, text := range r.Addresses {
		a, err := netip.ParseAddr(text)
		if err != nil {
			return h, api.Errorf(api.Invalid, "%.64q is not a valid IP address", text)
		}
		h.Addresses = append(h.Addresses, a.Unmap().WithZone(""))
	}
	return h, nil
}

// AttachImage serves POST /v1/images/{volume}/{path}/attachment. If the LUN is unavailable on this node, it fails and
// the host stays attached: another call may have succeeded for the same host.
func (svc *Service) AttachImage(ctx context.Context, volume, path string, r api.AttachImage) (api.Attachment, error) {
	r.Initiator = strings.ToLower(r.Initiator)
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return api.Attachment{}, err
	}
	t, added, err := svc.recordHost(ctx, v, path, &r)
	if err != nil {
		return api.Attachment{}, err
	}
	if added {
		svc.deps.Events.Record(ctx, records.Event{Kind: "image.attach", Volume: volume, Target: t.Name,
			Text: fmt.Sprintf("image %s/%s was attached to %s", volume, path, r.Initiator)})
	}
	diskIDStore{svc}.storeAll(ctx, t.LUNs...)
	syncTargetCall.OnOthers(ctx, svc.deps.Peers, t.Name) // a node that fails only delays one of several paths
	if err := svc.syncTarget(ctx, t.Name); err != nil {
		return api.Attachment{}, operation.APIError(err)
	}
	if reason := svc.unavailableReason(t.Name); reason != "" {
		return api.Attachment{}, api.Errorf(api.Unavailable, "image %s/%s cannot be served: %s", volume, path, reason)
	}
	return svc.describeAttachment(ctx, v, volume+"/"+path, &t), nil
}

// recordHost stores a host in an image's target, and reports whether it is new there.
func (svc *Service) recordHost(ctx context.Context, v *volumes.Volume, path string, r *api.AttachImage) (
	t records.Target, added bool, err error,
) {
	host, err := parseHost(&r.AttachedHost)
	if err := cmp.Or(err, checkAttachmentCHAP(r.CHAP)); err != nil {
		return t, false, err
	}
	image, disk := v.Name()+"/"+path, records.Disk{VolumeID: v.ID}
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return t, false, err
	}
	defer end()
	if disk.Path, err = svc.resolvePath(ctx, v.Name(), path); err != nil {
		return t, false, err
	}
	name, err := svc.attachedName(ctx, v, path) // after the image was found, so after its swap
	if err != nil {
		return t, false, err
	}
	if disk.Stored, err = (diskIDStore{svc}).load(ctx, v.Name(), disk.Path); err != nil {
		return t, false, err
	}
	t, err = svc.deps.DB.Attach(ctx, name, disk, func(t *records.Target) error {
		if len(t.LUNs) == 0 && svc.attachedCount() >= maxAttached {
			return api.Errorf(api.Full, "hosts are attached to %d images, which is the limit", maxAttached)
		}
		if err := cmp.Or(checkOnlyLUN(t, v, path), checkOtherHosts(t, image, r)); err != nil {
			return err
		}
		if err := svc.adoptCHAP(t, image, r.CHAP); err != nil {
			return err
		}
		if len(t.LUNs) == 0 {
			t.Nodes = svc.nodesOfNewAttachment(v.ID, name)
		}
		added = !slices.Contains(t.Allow, r.Initiator)
		t.AddHost(r.Initiator, host)
		return nil
	})
	return t, added, mapRefusal(conflictAsUnavailable(err), name, image, 0)
}

// checkOnlyLUN refuses a target into which an administrator has mapped another image, since the
// caller may have no right to that one.
func checkOnlyLUN(t *records.Target, v *volumes.Volume, path string) error {
	for _, l := range t.LUNs {
		if image, _ := imageName("", l.Path); l.VolumeID != v.ID || image != "/"+path {
			return api.Errorf(api.Refused, "the target of image %s/%s has another image as LUN %d", v.Name(), path, l.Number).
				WithHint(unmapHint, t.Name, l.Number)
		}
	}
	return nil
}

func checkOtherHosts(t *records.Target, image string, r *api.AttachImage) error {
	for _, other := range t.Allow {
		switch name := t.Hosts[other].Name; {
		case other != r.Initiator && r.Exclusive:
			return api.Errorf(api.Busy, "image %s is attached to %s", image, other).WithHint("detach that host first")
		case other == r.Initiator && name != "" && r.Name != "" && name != r.Name:
			return api.Errorf(api.Busy, "hosts %s and %s both have the initiator name %s", name, r.Name, other).
				WithHint("give each host a unique initiator name (/etc/iscsi/initiatorname.iscsi on Linux)")
		}
	}
	return nil
}

// conflictAsUnavailable keeps the code Busy for conflicts between hosts, which callers do not
// retry.
func conflictAsUnavailable(err error) error {
	if errors.Is(err, store.ErrConflict) {
		return api.Errorf(api.Unavailable, "other nodes are changing many targets").WithHint("try again")
	}
	return err
}

// DetachImage serves DELETE /v1/images/{volume}/{path}/attachment.
func (svc *Service) DetachImage(ctx context.Context, volume, path string, r api.DetachImage) error {
	initiator := strings.ToLower(r.Initiator)
	if err := iscsi.ValidName(initiator); err != nil && initiator != api.AllInitiators {
		return operation.APIError(err)
	}
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return err
	}
	name, err := svc.attachedName(ctx, v, path)
	if err != nil {
		return err
	}
	removed, err := svc.deps.DB.Detach(ctx, name, func(t *records.Target) error {
		if err := checkOnlyLUN(t, v, path); err != nil {
			return err
		}
		t.RemoveHost(initiator)
		if t.Restricted = true; initiator == api.AllInitiators {
			t.Allow = nil
		}
		if r.IfIdle {
			return svc.checkIdle(ctx, name, volume+"/"+path, allowList(t))
		}
		return nil
	})
	if err != nil {
		return operation.APIError(conflictAsUnavailable(err))
	}
	if removed {
		svc.deps.Events.Record(ctx, records.Event{Kind: "image.detach", Volume: volume, Target: name,
			Text: fmt.Sprintf("image %s/%s was detached from %s", volume, path, initiator)})
	}
	// Also if nothing was removed: an earlier call may have ended before this point.
	if err := errors.Join(svc.syncTarget(ctx, name), svc.confirmDetach(ctx, name)); err != nil {
		return api.Errorf(api.Unavailable, "image %s/%s may still have sessions of %s: %v", volume, path, initiator, err).
			WithHint("try again")
	}
	return nil
}
