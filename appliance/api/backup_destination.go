package api

import (
	"context"
	"net/http"
	"net/url"
)

// DestinationPrefix precedes the name of a BackupDestination wherever a call takes a destination.
const DestinationPrefix = "dest:"

// The types of named backup destinations.
const (
	DestinationNFS = "nfs"
	DestinationSMB = "smb"
	DestinationS3  = "s3"
)

// DestinationSettings holds the settings of a named backup destination, except its secret.
type DestinationSettings struct {
	Type   string `json:"type"`             // nfs, smb or s3
	Server string `json:"server"`           // HOST[:PORT]; for S3 the endpoint's URL
	Share  string `json:"share"`            // the NFS export, SMB share or S3 bucket, optionally followed by /FOLDER
	User   string `json:"user,omitempty"`   // SMB: USER or DOMAIN\USER; S3: the access key
	Region string `json:"region,omitempty"` // S3; default: the region that the server reports, or us-east-1
	CA     string `json:"ca,omitempty"`     // S3: PEM; replaces the system's certificate authorities

	// RemoteOnly refuses a server at a loopback or link-local address. The console must set it.
	RemoteOnly bool `json:"remoteOnly,omitempty"`
}

// DestinationSpec adds a named backup destination.
type DestinationSpec struct {
	DestinationSettings
	Name    string `json:"name"`
	Secret  string `json:"secret,omitempty"`  // the SMB password or the S3 secret key; no call returns it
	Replace bool   `json:"replace,omitempty"` // overwrite the settings of a destination with this name
	Force   bool   `json:"force,omitempty"`   // add the destination even if its test fails

	// Passphrase encrypts the backups at the destination. No call returns it. A stored passphrase cannot be changed,
	// and Replace keeps it if this field is empty.
	Passphrase string `json:"passphrase,omitempty"`
	// Unencrypted accepts an NFS or http:// destination without a passphrase.
	Unencrypted bool `json:"unencrypted,omitempty"`
}

// BackupDestination is a server that every node can use as the destination dest:NAME.
type BackupDestination struct {
	DestinationSettings
	Name      string   `json:"name"`
	Address   string   `json:"address"`             // the server and the share in their usual notation
	Schedules []string `json:"schedules,omitempty"` // the schedules that use the destination
	Encrypted bool     `json:"encrypted,omitempty"` // the destination has a passphrase
}

// DestinationTest is the result of writing, reading and deleting a file at a destination from one node.
type DestinationTest struct {
	Node    string `json:"node"`
	Down    bool   `json:"down,omitempty"` // the node is down, and has not run the test
	Failure string `json:"failure,omitempty"`
}

// TestedDestination is a destination with each node's test result.
type TestedDestination struct {
	BackupDestination
	Tests []DestinationTest `json:"tests"`
}

const destinationsPath = "/v1/backup-destinations"

// BackupDestinations lists the named destinations. It contacts none of their servers.
func (c *backupClient) BackupDestinations(ctx context.Context) ([]BackupDestination, error) {
	return call[[]BackupDestination](ctx, &c.requestSender, http.MethodGet, destinationsPath, nil)
}

// AddBackupDestination tests a destination from every running node, and stores it if all tests pass.
func (c *backupClient) AddBackupDestination(ctx context.Context, r DestinationSpec) (TestedDestination, error) {
	return call[TestedDestination](ctx, &c.requestSender, http.MethodPost, destinationsPath, r)
}

// TestBackupDestination tests a destination from every running node. Failed tests are part of the result.
func (c *backupClient) TestBackupDestination(ctx context.Context, name string) (TestedDestination, error) {
	path := destinationsPath + "/" + url.PathEscape(name) + "/test"
	return call[TestedDestination](ctx, &c.requestSender, http.MethodPost, path, nil)
}

// RemoveBackupDestination removes a destination that no schedule or running backup uses. It deletes no backups.
func (c *backupClient) RemoveBackupDestination(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, destinationsPath+"/"+url.PathEscape(name), nil, nil)
}

// PurgeBackupDestination deletes the passphrase that is kept for a removed destination.
func (c *backupClient) PurgeBackupDestination(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodPost, destinationsPath+"/"+url.PathEscape(name)+"/purge", nil, nil)
}
