package network

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
)

// The range of a metric set by hand.
const (
	MinMetric = 1
	MaxMetric = 0x0FFFFFFF
)

// Bounds of a Setting.
const (
	maxName    = 64 // bytes
	maxSubnets = 16 // remembered per network; the oldest are dropped first
)

// ErrSetting is wrapped by the errors of Setting.Validate.
var ErrSetting = errors.New("network: bad setting")

// Setting is the cluster's stored record of a network: its name, the subnets that identify it, and
// the administrator's choices.
type Setting struct {
	Name string `json:"name"`
	// Subnets are those that the network was seen with, most recent first.
	Subnets []netip.Prefix `json:"subnets,omitempty"`
	// Interface is the name of the interfaces of a network that has link-local addresses only.
	Interface string `json:"interface,omitempty"`
	Role      Role   `json:"role"`
	Metric    uint32 `json:"metric,omitempty"` // valid if Manual is set
	Manual    bool   `json:"manual,omitempty"`
	// LiveMigration is set on the one network that an administrator chose for it.
	LiveMigration bool `json:"liveMigration,omitempty"`
	// NoClients closes a network with RoleNone to clients too.
	NoClients bool `json:"noClients,omitempty"`
}

// Validate checks the name, the role and the metric.
func (s Setting) Validate() error {
	switch {
	case s.Name == "" || len(s.Name) > maxName:
		return fmt.Errorf("%w: a network's name has 1 to %d bytes, not %d", ErrSetting, maxName, len(s.Name))
	case int(s.Role) >= len(roleNames):
		return fmt.Errorf("%w: network %s has the unknown role %d", ErrSetting, s.Name, s.Role)
	case s.Manual && (s.Metric < MinMetric || s.Metric > MaxMetric):
		return fmt.Errorf("%w: network %s has the metric %d: give %d to %d, or auto",
			ErrSetting, s.Name, s.Metric, MinMetric, MaxMetric)
	}
	return nil
}

// Equal reports whether all fields are equal.
func (s Setting) Equal(o Setting) bool {
	return s.Name == o.Name && s.Interface == o.Interface && s.Role == o.Role && s.Metric == o.Metric &&
		s.Manual == o.Manual && s.LiveMigration == o.LiveMigration && s.NoClients == o.NoClients &&
		slices.Equal(s.Subnets, o.Subnets)
}
