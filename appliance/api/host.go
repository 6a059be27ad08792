package api

import (
	"context"
	"net/http"
	"net/url"
	"strings"
)

// HostGroup is a set of hosts that share disks through one target.
type HostGroup struct {
	Name   string     `json:"name"`
	Hosts  []string   `json:"hosts"`
	Target string     `json:"target"`         // exists once the group has had a disk
	CHAP   *CHAP      `json:"chap,omitempty"` // all members use this account for the group's disks
	Disks  []HostDisk `json:"disks,omitempty"`
}

// HostDisk is a LUN that a host or a host group may use.
type HostDisk struct {
	LUN
	Target   string `json:"target"`
	CHAPUser string `json:"chapUser,omitempty"` // the account that the target requires
}

// CreateHost defines a host.
type CreateHost struct {
	Name       string   `json:"name"`
	Initiators []string `json:"initiators"`
	Adopt      string   `json:"adopt,omitempty"` // a host's target that a restore or a failover has created
}

// CreateHostGroup defines a host group, and its new hosts in the same transaction.
type CreateHostGroup struct {
	Name     string       `json:"name"`
	Hosts    []string     `json:"hosts,omitempty"`    // members that exist
	NewHosts []CreateHost `json:"newHosts,omitempty"` // members to create
	Adopt    string       `json:"adopt,omitempty"`    // a group's target that a restore or a failover has created
}

// ChangeMembers changes the initiators of a host, or the hosts of a group.
type ChangeMembers struct {
	Add    []string `json:"add,omitempty"`
	Remove []string `json:"remove,omitempty"`
	Force  bool     `json:"force,omitempty"` // end the sessions of removed members instead of refusing
}

// ConnectionGuide lists the steps that connect one operating system to a target, with multipath.
type ConnectionGuide struct {
	OS    string           `json:"os"` // linux, proxmox, esxi or windows
	Title string           `json:"title"`
	Steps []ConnectionStep `json:"steps"`
}

// ConnectionStep is an instruction with its commands. Placeholders stand for secrets.
type ConnectionStep struct {
	Text  string   `json:"text"`
	Lines []string `json:"lines"`
}

// CreateHost defines a host. It succeeds if the host exists with the same initiators.
func (c *targetClient) CreateHost(ctx context.Context, r CreateHost) error {
	return c.do(ctx, http.MethodPost, "/v1/hosts", r, nil)
}

// CreateHostGroup defines a host group. It succeeds if the group exists with the same hosts.
func (c *targetClient) CreateHostGroup(ctx context.Context, r CreateHostGroup) error {
	return c.do(ctx, http.MethodPost, "/v1/host-groups", r, nil)
}

// ChangeHost adds and removes initiators of a host.
func (c *targetClient) ChangeHost(ctx context.Context, name string, r ChangeMembers) error {
	return c.do(ctx, http.MethodPatch, hostPath(name), r, nil)
}

// ChangeHostGroup adds and removes hosts of a group.
func (c *targetClient) ChangeHostGroup(ctx context.Context, name string, r ChangeMembers) error {
	return c.do(ctx, http.MethodPatch, hostGroupPath(name), r, nil)
}

// DeleteHost deletes a host that has no disks and is in no group.
func (c *targetClient) DeleteHost(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, hostPath(name), nil, nil)
}

// DeleteHostGroup deletes a group that has no disks. Its hosts remain.
func (c *targetClient) DeleteHostGroup(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, hostGroupPath(name), nil, nil)
}

// SetHostCHAP sets or removes the credentials for a host's own disks.
func (c *targetClient) SetHostCHAP(ctx context.Context, name string, r SetCHAP) error {
	return c.do(ctx, http.MethodPut, hostPath(name)+"/chap", r, nil)
}

// SetHostGroupCHAP sets or removes the credentials for a group's disks.
func (c *targetClient) SetHostGroupCHAP(ctx context.Context, name string, r SetCHAP) error {
	return c.do(ctx, http.MethodPut, hostGroupPath(name)+"/chap", r, nil)
}

// MapToHost gives a disk to a host. To take the disk away, unmap its LUN from the returned target.
func (c *targetClient) MapToHost(ctx context.Context, name string, r Map) (HostDisk, error) {
	return call[HostDisk](ctx, &c.requestSender, http.MethodPost, hostPath(name)+"/disks", r)
}

// MapToHostGroup gives a disk to all hosts of a group. To take the disk away, unmap its LUN from the returned target.
func (c *targetClient) MapToHostGroup(ctx context.Context, name string, r Map) (HostDisk, error) {
	return call[HostDisk](ctx, &c.requestSender, http.MethodPost, hostGroupPath(name)+"/disks", r)
}

// ConnectionGuides returns the connection instructions for each operating system. The target is optional, and the
// portals default to the portals on which the target is offered.
func (c *targetClient) ConnectionGuides(
	ctx context.Context, target string, portals []string,
) ([]ConnectionGuide, error) {
	query := url.Values{"target": {target}, "portals": {strings.Join(portals, ",")}}
	return call[[]ConnectionGuide](ctx, &c.requestSender, http.MethodGet, "/v1/connection-guides?"+query.Encode(), nil)
}

func hostPath(name string) string      { return "/v1/hosts/" + url.PathEscape(name) }
func hostGroupPath(name string) string { return "/v1/host-groups/" + url.PathEscape(name) }
