package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"time"
)

// Event is one line of the log.
type Event struct {
	Time   time.Time `json:"time"`
	Node   string    `json:"node"`
	Kind   string    `json:"kind"`
	Volume string    `json:"volume,omitempty"`
	Target string    `json:"target,omitempty"`
	Epoch  uint64    `json:"epoch,omitempty"`  // the coordinator's epoch that it concerns
	Reason string    `json:"reason,omitempty"` // why, in the words of `volume show`
	Text   string    `json:"text"`
	By     string    `json:"by,omitempty"`  // the user who caused it, if any
	Seq    int64     `json:"seq,omitempty"` // rises with each event, alike on all nodes

	Severity Severity `json:"severity,omitempty"` // absent only from a node of release 0.8
	Schedule string   `json:"schedule,omitempty"` // the schedule that an event of a kind schedule.* is about
	Unlisted string   `json:"unlisted,omitempty"` // the initiator of a refused login, if Target only has to allow it

	VolumeID string `json:"-"` // of Volume at the time, if known; set only inside a node

	StateReason // set only if Reason names a cause
}

// Severity says how grave an event is.
type Severity string

// The severities.
const (
	SeverityInfo    Severity = "info"
	SeverityWarning Severity = "warning"
	SeverityError   Severity = "error"
)

// Log calls fn with each event, oldest first. A volume name selects that volume's events. With
// follow, Log waits for new events until ctx ends.
func (c *monitorClient) Log(ctx context.Context, volume string, follow bool, fn func(Event) error) error {
	path := fmt.Sprintf("/v1/log?follow=%t&volume=%s", follow, url.QueryEscape(volume))
	return c.stream(ctx, path, func(line []byte) error {
		var e Event
		if err := json.Unmarshal(line, &e); err != nil {
			return Errorf(Failed, "the node's answer cannot be read: %v", err)
		}
		return fn(e)
	})
}
