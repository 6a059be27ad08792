package machines

import (
	"context"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/machine/firstboot"
)

// Renamer renames a new appliance.
type Renamer struct {
	Relay *Relay
	// NameInUse reports whether a cluster or a volume may refer to the node's name.
	NameInUse func() bool
}

// RenameNode implements server.BrowserSetup.
func (r *Renamer) RenameNode(ctx context.Context, node string, request api.RenameNode) error {
	change := firstboot.NameChange{From: r.Relay.Node, To: strings.TrimSpace(request.Name)}
	switch {
	case node == change.From && change.To == change.From:
		return nil
	case r.NameInUse():
		return api.Errorf(api.Refused, "a node cannot be renamed while it is in a cluster or has a volume")
	case node != change.From:
		return api.Errorf(api.NotFound, "there is no node %s: this node is %s", node, change.From)
	}
	_, err := firstboot.Rename.Call(ctx, r.Relay.Local, change)
	return err
}
