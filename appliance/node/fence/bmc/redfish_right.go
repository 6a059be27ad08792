package bmc

import (
	"cmp"
	"context"
	"net/http"
	"slices"
)

// Right says whether an account may power its machine off.
type Right string

// The answers of a BMC about a right.
const (
	RightGranted Right = "granted"
	RightDenied  Right = "denied"
	RightUnknown Right = "unknown" // as for an account in a directory, or a role with a vendor's privileges
)

// maxAccounts bounds the search for the account. BMCs have about 16.
const maxAccounts = 64

// managerAccount is the Redfish resource of a user.
type managerAccount struct {
	UserName, RoleID string
	Links            struct{ Role redfishLink }
	// HPE's iLO derives the role from separate privileges.
	Oem struct {
		Hp, Hpe struct {
			Privileges struct{ VirtualPowerAndResetPriv *bool }
		}
	}
}

// rightToPowerOff reads the account's privileges.
//
// A trial of the reset action would be more direct, but none is harmless. The type On starts a machine that was fenced
// a moment ago, and a service may perform its default reset for a request whose type it does not understand.
func (c *redfishClient) rightToPowerOff(ctx context.Context) Right {
	account, found := c.findAccount(ctx)
	if !found {
		return RightUnknown
	}
	oem := account.Oem
	may := cmp.Or(oem.Hpe.Privileges.VirtualPowerAndResetPriv, oem.Hp.Privileges.VirtualPowerAndResetPriv)
	if may != nil {
		if *may {
			return RightGranted
		}
		return RightDenied
	}
	var role struct{ AssignedPrivileges, OemPrivileges []string }
	if path := account.Links.Role.Path; path != "" && c.get(ctx, path, &role) == nil {
		switch {
		case slices.Contains(role.AssignedPrivileges, "ConfigureComponents"): // which the actions of a system require
			return RightGranted
		case len(role.AssignedPrivileges) > 0 && len(role.OemPrivileges) == 0 && account.RoleID != "Administrator":
			return RightDenied
		}
	}
	switch account.RoleID { // the specification fixes the privileges of these roles
	case "Administrator", "Operator":
		return RightGranted
	case "ReadOnly", "NoAccess":
		return RightDenied
	}
	return RightUnknown
}

// findAccount looks for the device's user. An account that is no administrator may read only itself.
func (c *redfishClient) findAccount(ctx context.Context) (_ managerAccount, found bool) {
	var service struct{ Accounts redfishLink }
	if c.get(ctx, "/redfish/v1/AccountService", &service) != nil || service.Accounts.Path == "" {
		return managerAccount{}, false
	}
	var accounts redfishCollection
	if c.get(ctx, service.Accounts.Path, &accounts) != nil {
		return managerAccount{}, false
	}
	for _, member := range accounts.Members[:min(len(accounts.Members), maxAccounts)] {
		var account managerAccount
		err := c.get(ctx, member.Path, &account)
		if err == nil && account.UserName == c.device.User {
			return account, true
		}
		if statusOf(err) == http.StatusUnauthorized { // more of these could count as failed logins, and lock the user
			break
		}
	}
	return managerAccount{}, false
}
