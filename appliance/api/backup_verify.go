package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// VerifyBackup requests a check of the restore points at a destination. It needs neither their volume nor
// the cluster that wrote them.
type VerifyBackup struct {
	Volume  string `json:"volume,omitempty"` // a volume's name or folder; default: all
	From    string `json:"from"`             // like RunBackup.To
	EnvFile string `json:"env_file,omitempty"`

	ReadPercent int  `json:"read_percent,omitempty"` // share of the files to read, in turns; 0: by the catalog only
	Report      bool `json:"report,omitempty"`       // answer faults with the result, and not with an error

	TimeoutNS int64 `json:"timeout_ns,omitempty"` // default BackupTimeout
	Bandwidth int64 `json:"bandwidth,omitempty"`  // most bytes per second read from the destination; 0: no limit

	VolumeID string `json:"-"` // set within a node by a schedule, in place of Volume
}

// BackupVerification is the result of VerifyBackup.
type BackupVerification struct {
	OK       bool             `json:"ok"` // there are points, and no faults
	Volumes  []VerifiedVolume `json:"volumes"`
	Faults   []BackupFault    `json:"faults,omitempty"`
	Warnings []string         `json:"warnings,omitempty"`
}

// VerifiedVolume says what was checked of one volume's folder, or of a folder of saved databases.
type VerifiedVolume struct {
	Volume    string    `json:"volume"` // empty for databases, whose files count as points
	Folder    string    `json:"folder"`
	Points    int       `json:"points"`
	Newest    time.Time `json:"newest"`     // when the newest point was taken
	Files     int       `json:"files"`      // that the points need
	Stored    int64     `json:"stored"`     // their length
	FilesRead int       `json:"files_read"` // those that were read to their end, and are whole
	Read      int64     `json:"read"`       // their length
}

// BackupFault names copies that cannot be restored, or could not be checked, for one reason.
type BackupFault struct {
	Image   string   `json:"image,omitempty"`  // VOLUME/PATH; absent for a folder, a setup or a database
	Points  []string `json:"points,omitempty"` // oldest first
	File    string   `json:"file"`             // or folder, relative to the destination
	Damaged bool     `json:"damaged"`          // false: it could not be checked, and may be whole
	Reason  string   `json:"reason"`
}

// maxFaultsNamed faults fit into the text of an alert.
const maxFaultsNamed = 3

// Err returns nil if v is OK, and otherwise an error that names the first faults.
func (v *BackupVerification) Err() error {
	if v.OK {
		return nil
	}
	var texts []string
	for i := range v.Faults[:min(len(v.Faults), maxFaultsNamed)] {
		texts = append(texts, v.Faults[i].summary())
	}
	if more := len(v.Faults) - len(texts); more > 0 {
		texts = append(texts, fmt.Sprintf("and %d more", more))
	}
	return Errorf(Failed, "%s", strings.Join(texts, "; ")).
		WithHint("check the destination; if an image's newest copy is damaged, the next backup copies it in full")
}

func (f *BackupFault) summary() string {
	if len(f.Points) == 0 {
		return f.File + ": " + f.Reason
	}
	what, points := cmp.Or(f.Image, f.File), "point "+f.Points[0]
	if n := len(f.Points); n > 1 {
		points = fmt.Sprintf("%d points from %s to %s", n, f.Points[0], f.Points[n-1])
	}
	if f.Damaged {
		return fmt.Sprintf("%s cannot be restored from %s", what, points)
	}
	return fmt.Sprintf("%s could not be checked in %s: %s", what, points, f.Reason)
}

// VerifyBackup checks a destination's restore points and waits for it. It remembers the damage that it finds.
func (c *backupClient) VerifyBackup(ctx context.Context, r VerifyBackup) (BackupVerification, error) {
	return call[BackupVerification](ctx, &c.requestSender, http.MethodPost, "/v1/backup-points/verify", r)
}
