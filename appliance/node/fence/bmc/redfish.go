package bmc

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/internal/clock"
)

// powerPoll is the pause between two reads of the power state while a machine powers off.
const powerPoll = 500 * time.Millisecond

// Report is what a test has learned from a BMC.
type Report struct {
	Power string // api.PowerOn or api.PowerOff
	UUID  UUID
	Right Right
	TLS   TLSInfo
}

type redfishLink struct {
	Path string `json:"@odata.id"`
}

type redfishCollection struct{ Members []redfishLink }

// computerSystem is the Redfish resource of a machine.
type computerSystem struct {
	UUID, PowerState string
	Actions          struct {
		Reset struct {
			Target string
			Types  []string `json:"ResetType@Redfish.AllowableValues"`
		} `json:"#ComputerSystem.Reset"`
	}
}

// isOff is false for a transitional state, in which the machine may still write.
func (s computerSystem) isOff() bool { return strings.TrimSpace(s.PowerState) == "Off" }

// checkForceOff fails unless the system offers to cut the power. The list of types is optional.
func (s computerSystem) checkForceOff() error {
	reset := s.Actions.Reset
	if reset.Target == "" || len(reset.Types) > 0 && !slices.Contains(reset.Types, "ForceOff") {
		return errors.New("it does not offer the reset type ForceOff, so it cannot power the node off; try IPMI")
	}
	return nil
}

// findSystem returns the BMC's only system, and its path.
func (c *redfishClient) findSystem(ctx context.Context) (system computerSystem, path string, err error) {
	var systems redfishCollection
	if err := c.get(ctx, "/redfish/v1/Systems", &systems); err != nil {
		return system, "", explainRead(err)
	}
	if len(systems.Members) != 1 {
		return system, "", fmt.Errorf("it controls %d systems instead of one; "+
			"use fence.devices in lunard.toml with systems_uri", len(systems.Members))
	}
	system, err = c.readSystem(ctx, systems.Members[0].Path)
	return system, systems.Members[0].Path, err
}

// readSystem fails if the system is not the device's machine.
func (c *redfishClient) readSystem(ctx context.Context, path string) (system computerSystem, err error) {
	if err := c.get(ctx, path, &system); err != nil {
		return system, explainRead(err)
	}
	return system, c.device.checkUUID(ParseUUID(system.UUID))
}

func explainRead(err error) error {
	switch statusOf(err) {
	case 0:
		return err
	case http.StatusUnauthorized:
		return errCredentials
	case http.StatusForbidden:
		return fmt.Errorf("%w, or the user may not read the system (%w)", errCredentials, err)
	}
	return fmt.Errorf("it does not answer as a Redfish service (%w)", err)
}

// Inspect tests a Redfish device. It sends only GET requests, so it cannot change the power state. If the BMC denies
// the right to power off, Inspect returns both the report and an error.
func (d Device) Inspect(ctx context.Context) (Report, error) {
	c := newRedfishClient(d)
	defer c.close()
	system, _, err := c.findSystem(ctx)
	if err != nil {
		return Report{}, d.wrap(err)
	}
	if system.PowerState == "" {
		return Report{}, d.wrap(errors.New("it reports no power state"))
	}
	r := Report{Power: api.PowerOn, UUID: ParseUUID(system.UUID), Right: RightDenied, TLS: *c.tls.Load()}
	if system.isOff() {
		r.Power = api.PowerOff
	} else if err := system.checkForceOff(); err != nil { // some BMCs list only the types that apply at the moment
		return r, d.wrap(err)
	}
	if r.Right = c.rightToPowerOff(ctx); r.Right == RightDenied {
		return r, d.wrap(fmt.Errorf("the user %s lacks the privilege to power off; "+
			"give that user the role Operator or Administrator", d.User))
	}
	return r, nil
}

// PowerOff cuts the power through a Redfish device. It succeeds only once the device's machine is reported to be off.
func (d Device) PowerOff(ctx context.Context) error {
	c := newRedfishClient(d)
	defer c.close()
	system, path, err := c.findSystem(ctx)
	if err != nil {
		return d.wrap(err)
	}
	if system.isOff() {
		return nil
	}
	if system.Actions.Reset.Target == "" {
		return d.wrap(system.checkForceOff())
	}
	_, refused := c.send(ctx, http.MethodPost, system.Actions.Reset.Target, `{"ResetType":"ForceOff"}`)
	for {
		system, err = c.readSystem(ctx, path)
		switch {
		case err == nil && system.isOff(): // even after a refusal: another node may have cut the power first
			return nil
		case refused != nil:
			return d.wrap(fmt.Errorf("the request to power off has failed: %w", refused))
		case err != nil:
			return d.wrap(err)
		}
		if err := clock.Sleep(ctx, powerPoll); err != nil {
			return d.wrap(fmt.Errorf("it has accepted the request to power off, but the power is still on: %w", err))
		}
	}
}
