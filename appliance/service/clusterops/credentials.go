package clusterops

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/textfile"
	"lunar/internal/clock"
)

// Names of the systemd credentials with which a new node joins a cluster. See LoadCredential= in
// systemd.exec(5).
const (
	AddressCredential = "lunar.join-address"
	TokenCredential   = "lunar.join-token"
)

// joinRetry is the delay between attempts to join.
const joinRetry = 5 * time.Second

// maxCredential bounds the size of a credential in bytes.
const maxCredential = 4096

// JoinByCredential joins the cluster that the credentials name, if this node is in no cluster and
// has no volumes or targets. It retries until it succeeds, is refused, or ctx ends. JoinStatus
// reports the last failure.
func (svc *Service) JoinByCredential(ctx context.Context) {
	r, err := joinCredentials(os.Getenv("CREDENTIALS_DIRECTORY"))
	if err != nil {
		svc.deps.Log.Error("cannot join a cluster with the systemd credentials", "error", err)
		svc.joining.Store(&JoinStatus{Alarm: "it cannot join a cluster: " + err.Error()})
		return
	}
	address := joinAddresses(r)
	if address == "" || svc.deps.DB.InCluster() != "" ||
		len(svc.deps.Volumes.All())+svc.deps.Exports.TargetCount() > 0 {
		return
	}
	svc.joining.Store(&JoinStatus{Progress: "joining the cluster of " + address})
	for {
		_, err := svc.JoinCluster(ctx, r)
		code := api.CodeOf(err)
		if code == api.Exists { // an earlier attempt was recorded but did not finish
			err = svc.deps.Membership.CheckReady()
		}
		if err == nil {
			svc.deps.Log.Info("this node joined a cluster with its systemd credentials", "address", address)
			svc.joining.Store(nil)
			return
		}
		if ctx.Err() != nil {
			return
		}
		svc.deps.Log.Warn("this node has not joined the cluster yet", "address", address, "error", err)
		if code == api.Invalid || code == api.Refused {
			svc.joining.Store(&JoinStatus{Alarm: fmt.Sprintf("the cluster of %s refuses this node: %v; create a "+
				"new token there, and run `lunarctl cluster join` here", address, err)})
			return
		}
		svc.joining.Store(&JoinStatus{Progress: fmt.Sprintf("joining the cluster of %s: %v", address, err)})
		if clock.Sleep(ctx, joinRetry) != nil {
			return
		}
	}
}

// joinAddresses returns the given address, or else the addresses in a join code.
func joinAddresses(r api.Join) string {
	if r.Address != "" {
		return r.Address
	}
	_, addresses, _ := strings.Cut(r.Token, "@")
	return addresses
}

// joinCredentials reads the credentials in dir. They may be missing, but an address without a token
// is an error.
func joinCredentials(dir string) (r api.Join, err error) {
	if dir == "" {
		return r, nil
	}
	address, errA := readCredential(dir, AddressCredential)
	token, errT := readCredential(dir, TokenCredential)
	switch {
	case errA != nil || errT != nil:
		return r, errors.Join(errA, errT)
	case address != "" && token == "":
		return r, fmt.Errorf("credential %s is set, but %s is missing", AddressCredential, TokenCredential)
	}
	return api.Join{Address: address, Token: token}, nil
}

func readCredential(dir, name string) (string, error) {
	text, err := os.ReadFile(filepath.Join(dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err == nil && len(text) > maxCredential {
		err = fmt.Errorf("more than %d bytes", maxCredential)
	}
	if err == nil {
		text, err = textfile.Decode(text)
	}
	if err != nil {
		return "", fmt.Errorf("credential %s: %w", name, err)
	}
	return strings.TrimSpace(string(text)), nil
}

// JoinStatus describes a join by credentials. At most one field is set.
type JoinStatus struct {
	Progress string // while it is tried
	Alarm    string // why it was given up
}

// JoinStatus returns the zero value if no join by credentials is under way or has failed.
func (svc *Service) JoinStatus() JoinStatus {
	if status := svc.joining.Load(); status != nil {
		return *status
	}
	return JoinStatus{}
}
