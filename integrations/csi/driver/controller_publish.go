package driver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
	"lunar/integrations/csi/host"
)

// hostName returns a node's name in an attachment. The folder distinguishes equally named nodes of
// two Kubernetes clusters.
func (c *Controller) hostName(node string) string { return c.options.Folder + "/" + node }

// initiatorsOf returns the initiator names under which a node is attached, or a new one if there is
// none. The empty node stands for all nodes.
func (c *Controller) initiatorsOf(a api.Attachment, node string) (out []string) {
	for _, h := range a.Hosts {
		if h.Name == c.hostName(node) || node == "" && strings.HasPrefix(h.Name, c.hostName("")) {
			out = append(out, h.Initiator)
		}
	}
	if len(out) == 0 {
		return []string{newInitiator(node)}
	}
	return out
}

// ControllerPublishVolume implements csi.ControllerServer. It opens the volume to one node.
func (c *Controller) ControllerPublishVolume(ctx context.Context, r *csi.ControllerPublishVolumeRequest) (
	*csi.ControllerPublishVolumeResponse, error,
) {
	id := r.GetVolumeId()
	err := cmp.Or(required("volume ID", id), required("node ID", r.GetNodeId()), checkCapabilities(r.GetVolumeCapability()), checkVolumeID(id))
	if err != nil {
		return nil, err
	}
	node, ok := strings.CutPrefix(r.GetNodeId(), nodePrefix)
	if !ok || node == "" {
		return nil, status.Errorf(codes.NotFound, "there is no node %.200q: an ID has the form %sNAME", r.GetNodeId(), nodePrefix)
	}
	out := &csi.ControllerPublishVolumeResponse{}
	return out, c.changeAt(ctx, id, locate, func(client *api.Client, id string) error {
		a, err := client.Attachment(ctx, id)
		if err != nil {
			return err
		}
		if err := checkNoOtherTarget(ctx, client, id, a.Target); err != nil {
			return err
		}
		h := api.AttachedHost{Initiator: c.initiatorsOf(a, node)[0], Name: c.hostName(node)}
		shared := sharedModes[r.GetVolumeCapability().GetAccessMode().GetMode()]
		if a, err = c.attach(ctx, client, a, api.AttachImage{AttachedHost: h, Exclusive: !shared}); err != nil {
			return err
		}
		if len(c.options.Portals) > 0 {
			a.Portals = c.options.Portals
		}
		if len(a.Portals) == 0 {
			return status.Error(codes.Unavailable, "Lunar reports no portal: set iscsi.advertise, or the driver's portals")
		}
		out.PublishContext = publishContext(host.LUN{
			Initiator: h.Initiator, Target: a.Target, Number: a.LUN, NAA: a.NAA, Portals: a.Portals,
			Discover: len(c.options.Portals) == 0, CHAPUser: a.CHAPUser,
		})
		return nil
	})
}

// attach admits a host to the image whose attachment is a.
func (c *Controller) attach(
	ctx context.Context, client *api.Client, a api.Attachment, r api.AttachImage,
) (_ api.Attachment, err error) {
	if r.CHAP, err = chapKeyFile(c.options.CHAPKeys).forAttachment(a); err != nil {
		return a, err
	}
	// A detach that has failed leaves a host off the list, but perhaps with sessions, and Kubernetes can be
	// told to go on without its success. Any detach ends them, also that of a name that was never attached.
	if !slices.ContainsFunc(a.Hosts, func(h api.AttachedHost) bool { return h.Initiator == r.Initiator }) {
		if err := client.DetachImage(ctx, a.Image, api.DetachImage{Initiator: newInitiator("none")}); err != nil {
			return a, fmt.Errorf("end the sessions of earlier nodes: %w", err)
		}
	}
	return client.AttachImage(ctx, a.Image, r)
}

// checkNoOtherTarget refuses an image that hosts could use without a publication.
func checkNoOtherTarget(ctx context.Context, client *api.Client, id, target string) error {
	image, err := client.Image(ctx, id)
	for _, m := range image.Mapped {
		if m.Target != target {
			return status.Errorf(codes.FailedPrecondition, "%s is also LUN %d of %s: unmap it first", id, m.LUN, m.Target)
		}
	}
	return err
}

// ControllerUnpublishVolume implements csi.ControllerServer. When it succeeds the node has no
// session left, even if it never unstaged the volume.
func (c *Controller) ControllerUnpublishVolume(ctx context.Context, r *csi.ControllerUnpublishVolumeRequest) (
	*csi.ControllerUnpublishVolumeResponse, error,
) {
	id, out := r.GetVolumeId(), &csi.ControllerUnpublishVolumeResponse{}
	if checkVolumeID(id) != nil || r.GetNodeId() == nodePrefix {
		return out, required("volume ID", id)
	}
	return out, c.changeAt(ctx, id, locateAttached, func(client *api.Client, id string) error {
		a, err := client.Attachment(ctx, id)
		if err == nil && len(a.Hosts) == 0 {
			err = c.checkNotAttachedElsewhere(ctx, client, r.GetVolumeId(), id)
		}
		if err != nil {
			return err
		}
		// An earlier call may have removed the node without ending its sessions. Any detach ends
		// them, also that of a new name.
		for _, initiator := range c.initiatorsOf(a, strings.TrimPrefix(r.GetNodeId(), nodePrefix)) {
			if err := client.DetachImage(ctx, id, api.DetachImage{Initiator: initiator}); err != nil {
				return err
			}
		}
		return nil
	})
}
