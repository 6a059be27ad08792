package api

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"
)

// Repair selects maintenance for a volume. The zero value checks the file system and repairs it if
// needed.
type Repair struct {
	CheckOnly  bool     `json:"checkOnly,omitempty"`  // report damage without repairing it
	NoCheck    bool     `json:"noCheck,omitempty"`    // only defragment or trim
	Defragment []string `json:"defragment,omitempty"` // images: VOLUME/PATH
	Trim       bool     `json:"trim,omitempty"`       // discard the file system's free blocks
	Wait       bool     `json:"wait,omitempty"`       // I/O may wait for as long as it takes
	Force      bool     `json:"force,omitempty"`      // discard a log that cannot be replayed, and zero bad sectors

	Unshare bool `json:"unshare,omitempty"` // Defragment also copies crowded regions that are shared, which takes space

	Bandwidth int64 `json:"bandwidth,omitempty"` // most bytes per second of Defragment and Trim; 0: no limit

	// Online lets CheckOnly leave the volume mounted, which finds less. The check is offline if it cannot be completed
	// online. Online needs the feature online-check.
	Online bool `json:"online,omitempty"`
}

// RepairStep is a line of a repair's progress; the last one has Result or Error.
type RepairStep struct {
	Phase  string        `json:"phase"`
	Text   string        `json:"text,omitempty"`
	Done   int64         `json:"done,omitempty"`  // of Total, when that is known
	Total  int64         `json:"total,omitempty"` // bytes
	Result *RepairResult `json:"result,omitempty"`
	Error  *Error        `json:"error,omitempty"`
}

func (s *RepairStep) isLast() bool { return s.Result != nil || s.Error != nil }

// RepairResult reports what a repair found and did.
type RepairResult struct {
	Volume       string         `json:"volume"`
	Coordinator  string         `json:"coordinator"`
	FileSystem   string         `json:"fileSystem"`
	Checked      bool           `json:"checked"`
	Damaged      bool           `json:"damaged"`
	Repaired     bool           `json:"repaired"`
	Findings     []string       `json:"findings,omitempty"`
	More         int            `json:"more,omitempty"`         // findings left out
	RedirectedNS int64          `json:"redirectedNs,omitempty"` // how long I/O was redirected
	WaitedNS     int64          `json:"waitedNs,omitempty"`     // upper bound of any I/O's wait
	Defragmented []Defragmented `json:"defragmented,omitempty"`
	Trimmed      int64          `json:"trimmed,omitempty"` // bytes discarded
	TookNS       int64          `json:"tookNs"`

	// These count what the volume has after a repair. The snapshots exclude the points of replicas.
	RecoveredImages     int `json:"recoveredImages,omitempty"` // in lost+found
	DamagedSnapshots    int `json:"damagedSnapshots,omitempty"`
	UnverifiedSnapshots int `json:"unverifiedSnapshots,omitempty"`

	UnreadableBytes int64 `json:"unreadableBytes,omitempty"` // of metadata in bad sectors; they are part of the damage

	Estimate *CheckEstimate `json:"estimate,omitempty"` // made before an offline check, if possible
	Online   *OnlineCheck   `json:"online,omitempty"`   // present if the volume stayed mounted for its check
}

// CheckEstimate predicts how long an offline check pauses I/O.
type CheckEstimate struct {
	CheckNS       int64 `json:"checkNs"`       // the pause for the check
	RepairNS      int64 `json:"repairNs"`      // the longest pause for the check and a repair
	Extents       int64 `json:"extents"`       // of all images and snapshots
	ReadLatencyNS int64 `json:"readLatencyNs"` // of the volume's disk
}

// OnlineCheck describes a check of a mounted volume, which finds less than an offline check.
type OnlineCheck struct {
	NotCovered    []string `json:"notCovered"`    // what only an offline check verifies
	LongestLockNS int64    `json:"longestLockNs"` // no file or allocation group was locked for longer at a time
}

// Aftermath says in words what a repair has left for the administrator.
func (r *RepairResult) Aftermath() (out []string) {
	add := func(n int, what, command string) {
		if n > 0 {
			out = append(out, fmt.Sprintf("%s: %d (lunarctl %s %s)", what, n, command, r.Volume))
		}
	}
	add(r.RecoveredImages, "images in lost+found", "image recover")
	add(r.DamagedSnapshots, "damaged snapshots", "snapshot list")
	add(r.UnverifiedSnapshots, "unverified snapshots", "snapshot list")
	if r.UnreadableBytes > 0 {
		out = append(out, "bad sectors: "+FormatSize(r.UnreadableBytes)+" of metadata (check the disk)")
	}
	return out
}

// Waited returns the longest time that I/O may have waited.
func (r *RepairResult) Waited() time.Duration { return time.Duration(r.WaitedNS) }

// Defragmented is the result of defragmenting one image.
type Defragmented struct {
	Image  string `json:"image"`
	Before int    `json:"before"` // extents
	After  int    `json:"after"`
	Moved  int64  `json:"moved"` // bytes

	Taken     int64 `json:"taken,omitempty"`     // bytes of the volume that Unshare has cost
	Crowded   bool  `json:"crowded,omitempty"`   // regions are left that only Unshare rewrites
	WouldTake int64 `json:"wouldTake,omitempty"` // bytes that this would cost
}

// RepairVolume repairs a volume and reports progress to step. The end of ctx cancels the repair,
// unless it has begun to write: then the node completes it.
func (c *volumeClient) RepairVolume(ctx context.Context, name string, r Repair, step func(RepairStep)) (RepairResult, error) {
	var last RepairStep
	err := c.exchange(ctx, http.MethodPost, volumePath(name)+"/repair", r, func(body io.Reader) (err error) {
		last, err = ReadRepair(body, func(s RepairStep) error { step(s); return nil })
		if refused := new(Error); err != nil && !errors.As(err, &refused) {
			err = c.unreachable(ctx, err)
		}
		return err
	})
	switch {
	case err != nil:
		return RepairResult{}, err
	case last.Error != nil:
		return RepairResult{}, last.Error
	}
	return *last.Result, nil
}

// ReadRepair passes a repair's progress lines to step and returns the final line. It returns
// io.ErrUnexpectedEOF if that is missing.
func ReadRepair(body io.Reader, step func(RepairStep) error) (last RepairStep, err error) {
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, MaxBody)
	for lines.Scan() {
		var s RepairStep
		if err := json.Unmarshal(lines.Bytes(), &s); err != nil {
			return last, Errorf(Failed, "the node's answer cannot be read: %v", err)
		}
		if s.isLast() {
			return s, nil
		}
		if err := step(s); err != nil {
			return last, err
		}
	}
	if err := lines.Err(); err != nil {
		return last, err
	}
	return last, io.ErrUnexpectedEOF
}
