package bmc

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/rootcmd"
	"lunar/appliance/internal/secret"
)

const maxRedfishBody = 1 << 20

var errCredentials = errors.New("it rejected the user or password")

// Identify returns the system UUID that the BMC reports, or "" if it reports no UUID. It fails if the device has a UUID
// and the BMC reports another.
func (d Device) Identify(ctx context.Context, runner rootcmd.Runner) (id UUID, err error) {
	if d.Type == api.FenceIPMI {
		id, err = d.identifyByIPMI(ctx, runner)
	} else {
		id, err = d.identifyByRedfish(ctx)
	}
	if err == nil && d.UUID != "" && !d.UUID.Matches(id) {
		err = errors.New("it controls a different machine than when the fence device was set")
	}
	if err != nil {
		return "", fmt.Errorf("the BMC at %s: %w", d.Address, err)
	}
	return id, nil
}

// rawUUID matches the line in which ipmitool prints a response of 16 bytes.
var rawUUID = regexp.MustCompile(`(?m)^( [0-9a-f]{2}){16}$`)

func (d Device) identifyByIPMI(ctx context.Context, runner rootcmd.Runner) (UUID, error) {
	args := []string{
		"ipmitool", "-v", "-I", "lanplus", "-H", d.Address.Addr().String(), "-p", strconv.Itoa(int(d.Address.Port())),
		"-U", d.User, "-E", "-R", "2",
	}
	if d.Cipher != 0 {
		args = append(args, "-C", strconv.Itoa(d.Cipher))
	}
	args = append(args, "raw", "0x06", "0x37") // Get System GUID
	result, err := runner.Run(ctx, rootcmd.Command{Args: args, Env: []string{"IPMITOOL_PASSWORD=" + d.Password}})
	switch out := result.Output; {
	case err == nil:
		return ParseUUID(rawUUID.FindString(out)), nil
	case strings.Contains(out, "cmd=0x37 rsp=0xc1"): // the command is optional
		return "", nil
	case strings.Contains(out, "RAKP"):
		return "", errCredentials
	case strings.Contains(out, "Get Auth Capabilities error"):
		return "", errors.New("it does not answer; check the address, and that IPMI over LAN is enabled")
	}
	return "", fmt.Errorf("ipmitool: %w: %.300s", err,
		strings.Join(strings.Fields(secret.Hide(result.Output, d.Password)), " "))
}

func (d Device) identifyByRedfish(ctx context.Context) (UUID, error) {
	var systems struct {
		Members []struct {
			Path string `json:"@odata.id"`
		}
	}
	if err := d.get(ctx, "/redfish/v1/Systems", &systems); err != nil {
		return "", err
	}
	if len(systems.Members) != 1 { // fence_redfish would power off the last system of the list
		return "", fmt.Errorf("it controls %d systems instead of one; "+
			"use fence.devices in lunard.toml with systems_uri",
			len(systems.Members))
	}
	var system struct{ UUID string }
	err := d.get(ctx, systems.Members[0].Path, &system)
	return ParseUUID(system.UUID), err
}

// get reads a Redfish resource. It uses no proxy, and follows redirections only within the BMC.
func (d Device) get(ctx context.Context, path string, value any) error {
	const maxRedirects = 3
	origin := "https://" + d.Address.String() + "/"
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, origin+strings.TrimPrefix(path, "/"), http.NoBody)
	if err != nil {
		return err
	}
	request.SetBasicAuth(d.User, d.Password)
	client := http.Client{
		Transport: &http.Transport{
			DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: d.Insecure},
		},
		CheckRedirect: func(next *http.Request, via []*http.Request) error {
			if len(via) > maxRedirects || next.URL.Scheme != "https" || next.URL.Hostname() != request.URL.Hostname() {
				return http.ErrUseLastResponse
			}
			return nil
		},
	}
	response, err := client.Do(request)
	var untrusted *tls.CertificateVerificationError
	if errors.As(err, &untrusted) {
		return errors.New("its TLS certificate is not trusted; --insecure accepts it")
	}
	if err != nil {
		return fmt.Errorf("it does not answer: %w", err)
	}
	defer func() { _ = response.Body.Close() }()
	switch status := response.StatusCode; {
	case status == http.StatusUnauthorized, status == http.StatusForbidden:
		return errCredentials
	case status != http.StatusOK, json.NewDecoder(io.LimitReader(response.Body, maxRedfishBody)).Decode(value) != nil:
		return fmt.Errorf("it does not answer as a Redfish service (HTTP status %d)", status)
	}
	return nil
}
