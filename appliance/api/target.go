package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// CreateTarget makes an iSCSI target without LUNs. It admits only the initiators of Allow.
type CreateTarget struct {
	Name  string   `json:"name"`            // iSCSI name
	Allow []string `json:"allow,omitempty"` // initiator names, or only "all"; empty: nobody may log in yet
}

// Target is an iSCSI target.
type Target struct {
	Name       string    `json:"name"`
	LUNs       []LUN     `json:"luns"`
	Restricted bool      `json:"restricted"`      // only the initiators of Allow may log in
	Allow      []string  `json:"allow,omitempty"` // initiator names
	CHAP       *CHAP     `json:"chap,omitempty"`
	Sessions   int       `json:"sessions"`         // on all nodes
	Silent     []string  `json:"silent,omitempty"` // nodes that did not answer, so that Sessions lacks theirs
	Reason     string    `json:"reason,omitempty"` // why nobody may log in now
	Created    time.Time `json:"created"`

	AllowAll bool `json:"allowAll,omitempty"` // it is not Restricted, because an administrator has allowed "all"

	Nodes []string `json:"nodes,omitempty"` // on which hosts are offered it; empty: all

	ManagedBy string `json:"managedBy,omitempty"` // "host NAME" or "host-group NAME", which sets Allow and CHAP

	Retired []RetiredLUN `json:"retired,omitempty"` // ordered by number
}

// RetiredLUN is a number that a disk had. Another disk gets it only with Map.Reuse.
type RetiredLUN struct {
	Number uint16 `json:"number"`
	NAA    string `json:"naa,omitempty"` // of that disk; empty: unknown
}

// TargetNodes chooses the nodes on which hosts are offered a target. With neither field it is offered on all nodes.
type TargetNodes struct {
	Nodes []string `json:"nodes,omitempty"` // their names
	Count int      `json:"count,omitempty"` // their number; Lunar chooses them, and keeps earlier choices
}

// LUN is a mapped image.
type LUN struct {
	Number uint16 `json:"number"`
	Image  string `json:"image"` // VOLUME/PATH, or VOLUME/PATH@SNAPSHOT
	Size   int64  `json:"size"`
	NAA    string `json:"naa"`
	Serial string `json:"serial"`
	State  string `json:"state"`            // Online or Unavailable, on the responding node
	Reason string `json:"reason,omitempty"` // why it is Unavailable

	ReadOnly bool `json:"readOnly,omitempty"` // write-protected, because it exports a snapshot
}

// The states of a LUN.
const (
	LUNOnline      = "Online"
	LUNUnavailable = "Unavailable"
)

// CHAP holds a target's CHAP user names. The API never returns secrets.
type CHAP struct {
	User       string `json:"user"`
	MutualUser string `json:"mutualUser,omitempty"`
}

// Map exports an image as a LUN of a target. An image in a snapshot is exported read-only.
type Map struct {
	Image string  `json:"image"`         // VOLUME/PATH or VOLUME/PATH@SNAPSHOT
	LUN   *uint16 `json:"lun,omitempty"` // nil: the disk's previous number, or the lowest that was never used

	// NAA and Serial, if set, permanently replace those of the image.
	NAA    string `json:"naa,omitempty"`
	Serial string `json:"serial,omitempty"`

	// Reuse permits a number that another disk has retired. Without LUN, it applies only if no other number is left.
	Reuse bool `json:"reuse,omitempty"`
	// Share permits an image that unrelated hosts already have through another target.
	Share bool `json:"share,omitempty"`
}

// NewNAA as Map.NAA gives the image a new NAA and a new serial number.
const NewNAA = "new"

// SetCHAP sets the initiator's credentials, or with Mutual the target's. Remove removes both, or
// with Mutual only the target's.
type SetCHAP struct {
	User   string `json:"user,omitempty"`
	Secret string `json:"secret,omitempty"`
	Mutual bool   `json:"mutual,omitempty"`
	Remove bool   `json:"remove,omitempty"`

	// While initiators are logged in, new credentials for them need one of these.
	Force        bool `json:"force,omitempty"`        // ends the sessions
	KeepSessions bool `json:"keepSessions,omitempty"` // the credentials apply from the next login
}

// Sessions are the iSCSI sessions of the nodes that answered.
type Sessions struct {
	Sessions []Session `json:"sessions"`
	Silent   []string  `json:"silent,omitempty"` // nodes that are present but did not answer
}

// EndSessions selects the sessions of an initiator.
type EndSessions struct {
	Initiator string `json:"initiator"`
	Target    string `json:"target,omitempty"` // empty: all targets
	Node      string `json:"node,omitempty"`   // empty: all nodes
}

// Session is an iSCSI session.
type Session struct {
	Node      string    `json:"node"`
	Initiator string    `json:"initiator"`
	Alias     string    `json:"alias,omitempty"`
	Target    string    `json:"target,omitempty"` // empty: a discovery session
	Remote    string    `json:"remote"`           // host:port
	Local     string    `json:"local"`
	ISID      string    `json:"isid"` // 12 hex digits
	TSIH      uint16    `json:"tsih"`
	Lane      int       `json:"lane"`
	InFlight  int       `json:"inFlight"`
	Commands  uint64    `json:"commands"` // since the login
	Read      uint64    `json:"read"`     // bytes
	Written   uint64    `json:"written"`  // bytes
	Since     time.Time `json:"since"`
}

// Targets lists the targets, ordered by name.
func (c *targetClient) Targets(ctx context.Context) ([]Target, error) {
	return call[[]Target](ctx, &c.requestSender, http.MethodGet, "/v1/targets", nil)
}

// CreateTarget makes a target to which no initiator may log in until Allow admits it.
func (c *targetClient) CreateTarget(ctx context.Context, name string) (Target, error) {
	return c.CreateTargetFor(ctx, name)
}

// CreateTargetFor makes a target that admits these initiators, or with AllInitiators every initiator.
func (c *targetClient) CreateTargetFor(ctx context.Context, name string, initiators ...string) (Target, error) {
	r := CreateTarget{Name: name, Allow: initiators}
	return call[Target](ctx, &c.requestSender, http.MethodPost, "/v1/targets", r)
}

// DeleteTarget removes a target. It needs force if the target has sessions or LUNs.
func (c *targetClient) DeleteTarget(ctx context.Context, name string, force bool) error {
	return c.do(ctx, http.MethodDelete, targetPath(name)+fmt.Sprintf("?force=%t", force), nil, nil)
}

// Map exports an image in a target.
func (c *targetClient) Map(ctx context.Context, target string, r Map) (LUN, error) {
	return call[LUN](ctx, &c.requestSender, http.MethodPost, targetPath(target)+"/luns", r)
}

// Unmap takes a LUN out of a target to which no initiator is logged in.
func (c *targetClient) Unmap(ctx context.Context, target string, lun uint16) error {
	return c.UnmapLUN(ctx, target, lun, false)
}

// UnmapLUN removes a LUN from a target. It needs force while initiators are logged in, because they
// lose the disk.
func (c *targetClient) UnmapLUN(ctx context.Context, target string, lun uint16, force bool) error {
	return c.do(ctx, http.MethodDelete, fmt.Sprintf("%s/luns/%d?force=%t", targetPath(target), lun, force), nil, nil)
}

// UnmapImage is like UnmapLUN, but refuses a LUN whose Image is not image.
func (c *targetClient) UnmapImage(ctx context.Context, target string, lun uint16, image string, force bool) error {
	path := fmt.Sprintf("%s/luns/%d?force=%t&image=%s", targetPath(target), lun, force, url.QueryEscape(image))
	return c.do(ctx, http.MethodDelete, path, nil, nil)
}

// Allow is AllowInitiator without force.
func (c *targetClient) Allow(ctx context.Context, target, initiator string) error {
	return c.AllowInitiator(ctx, target, initiator, false)
}

// AllowInitiator adds an initiator to a target's allow list; "all" admits everyone. The first entry of an open target
// shuts all other initiators out. While those are logged in it needs force, which ends their sessions.
func (c *targetClient) AllowInitiator(ctx context.Context, target, initiator string, force bool) error {
	return c.do(ctx, http.MethodPut, allowPath(target, initiator, force), nil, nil)
}

// Disallow is DisallowInitiator without force.
func (c *targetClient) Disallow(ctx context.Context, target, initiator string) error {
	return c.DisallowInitiator(ctx, target, initiator, false)
}

// DisallowInitiator removes an initiator from a target's allow list. While it is logged in that needs force, which
// ends its sessions.
func (c *targetClient) DisallowInitiator(ctx context.Context, target, initiator string, force bool) error {
	return c.do(ctx, http.MethodDelete, allowPath(target, initiator, force), nil, nil)
}

func allowPath(target, initiator string, force bool) string {
	path := targetPath(target) + "/allow/" + url.PathEscape(initiator)
	if force {
		path += "?force=true"
	}
	return path
}

// RestrictTarget restricts an open target to the initiators that are logged in or have lost their paths to it.
func (c *targetClient) RestrictTarget(ctx context.Context, target string) (Target, error) {
	return call[Target](ctx, &c.requestSender, http.MethodPost, targetPath(target)+"/restrict", nil)
}

// SetCHAP sets or removes a target's credentials.
func (c *targetClient) SetCHAP(ctx context.Context, target string, r SetCHAP) error {
	return c.do(ctx, http.MethodPut, targetPath(target)+"/chap", r, nil)
}

// SetTargetNodes chooses the nodes whose portals discovery lists for a target. Sessions stay, and every node still
// accepts logins.
func (c *targetClient) SetTargetNodes(ctx context.Context, target string, r TargetNodes) error {
	return c.do(ctx, http.MethodPut, targetPath(target)+"/nodes", r, nil)
}

// Sessions lists the iSCSI sessions of all nodes.
func (c *targetClient) Sessions(ctx context.Context) (Sessions, error) {
	return call[Sessions](ctx, &c.requestSender, http.MethodGet, "/v1/sessions", nil)
}

// EndSessions ends an initiator's sessions and returns them. An initiator that is still allowed can log in again.
func (c *targetClient) EndSessions(ctx context.Context, r EndSessions) (Sessions, error) {
	return call[Sessions](ctx, &c.requestSender, http.MethodPost, "/v1/sessions/end", r)
}

func targetPath(name string) string { return "/v1/targets/" + url.PathEscape(name) }
