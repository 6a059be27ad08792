package api

import (
	"context"
	"crypto/rand"
	"net/http"
	"net/url"
	"strconv"
)

// AttachedHost is a host that may use an image.
type AttachedHost struct {
	Initiator string `json:"initiator"`
	// Name is the caller's name for the host. Two hosts cannot attach under one initiator name.
	Name string `json:"name,omitempty"`
	// Alias is a second initiator name, valid only from Addresses. It serves programs that have the
	// same name on every host, such as qemu-img.
	Alias     string   `json:"alias,omitempty"`
	Addresses []string `json:"addresses,omitempty"` // IP addresses
}

// AttachImage opens an image to a host.
type AttachImage struct {
	AttachedHost
	Exclusive bool `json:"exclusive,omitempty"` // fail with Busy if another host is attached
	// CHAP is for all hosts of the image, from the first until the last has gone. While one is attached, other
	// credentials are refused, and nil leaves them as they are. It needs the feature attachment-chap.
	CHAP *AttachmentCHAP `json:"chap,omitempty"`
}

// AttachmentCHAP holds what hosts prove at a login, and optionally what the target proves to them.
type AttachmentCHAP struct {
	User         string `json:"user"`
	Secret       string `json:"secret"`
	MutualUser   string `json:"mutualUser,omitempty"`
	MutualSecret string `json:"mutualSecret,omitempty"`
}

// GenerateCHAP returns random credentials for a mapped backup or a replica's test. Windows takes no longer secret.
func GenerateCHAP() *AttachmentCHAP { return &AttachmentCHAP{User: "lunar", Secret: rand.Text()[:16]} }

// DetachImage closes an image to a host.
type DetachImage struct {
	Initiator string // or AllInitiators
	IfIdle    bool   // fail with Busy instead of ending a session
}

// AllInitiators stands for every initiator, in place of a name.
const AllInitiators = "all"

// Attachment describes the target that a cluster keeps for an image while hosts are attached to it.
type Attachment struct {
	Image   string         `json:"image"`  // VOLUME/PATH, or VOLUME/PATH@SNAPSHOT, which is read-only
	Target  string         `json:"target"` // always the same for a volume and a path, unless it has a Forward
	LUN     uint16         `json:"lun"`
	NAA     string         `json:"naa,omitempty"` // empty while no host is attached
	Serial  string         `json:"serial,omitempty"`
	Portals []string       `json:"portals"` // host:port on each node that is present, the best first
	Hosts   []AttachedHost `json:"hosts"`

	CHAPUser string `json:"chapUser,omitempty"` // empty if the target asks for no secret
}

// Attachments lists the images of a volume to which hosts are attached.
func (c *targetClient) Attachments(ctx context.Context, volume string) ([]Attachment, error) {
	return call[[]Attachment](ctx, &c.requestSender, http.MethodGet, volumePath(volume)+"/attachments", nil)
}

// Attachment returns an image's target and hosts. The image need not be attached, or even exist.
func (c *targetClient) Attachment(ctx context.Context, image string) (Attachment, error) {
	path, err := imagePath(image)
	if err != nil {
		return Attachment{}, err
	}
	return call[Attachment](ctx, &c.requestSender, http.MethodGet, path+"/attachment", nil)
}

// AttachImage lets a host log in to an image's own target, on every node. It is atomic and
// idempotent.
func (c *targetClient) AttachImage(ctx context.Context, image string, r AttachImage) (Attachment, error) {
	path, err := imagePath(image)
	if err != nil {
		return Attachment{}, err
	}
	return call[Attachment](ctx, &c.requestSender, http.MethodPost, path+"/attachment", r)
}

// DetachImage shuts a host out and waits until its sessions have ended on every node. The target
// goes with the last host. It succeeds if the host is not attached or the image does not exist.
// After Unavailable, sessions may remain until the call is repeated.
func (c *targetClient) DetachImage(ctx context.Context, image string, r DetachImage) error {
	path, err := imagePath(image)
	if err != nil {
		return err
	}
	q := url.Values{"initiator": {r.Initiator}, "ifIdle": {strconv.FormatBool(r.IfIdle)}}
	return c.do(ctx, http.MethodDelete, path+"/attachment?"+q.Encode(), nil, nil)
}
