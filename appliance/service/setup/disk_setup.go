package setup

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// carried are the parts of a setup that a volume has on its disk, besides its tokens.
const carried = Hooks | Schedules | Settings

// maxKnownTokens bounds the IDs of tokens, valid or revoked, that are remembered for a volume.
const maxKnownTokens = 4 * records.MaxAPITokens

// diskSetup is what a volume takes along on its file system. Whoever had the disk may have written it.
type diskSetup struct {
	Description
	Volume string `json:"volume"` // its ID: a copy that has got another one takes nothing along

	// By name. A schedule's ID is part of its series, so only with it do its earlier backups expire.
	ScheduleIDs map[string]string `json:"scheduleIds,omitempty"`

	Tokens  []records.AccessToken `json:"tokens,omitempty"`  // without their volumes
	Revoked []string              `json:"revoked,omitempty"` // IDs of tokens
}

var (
	idForm   = regexp.MustCompile(`^[0-9a-f]{16}$`)
	hashForm = regexp.MustCompile(`^[0-9a-f]{64}$`)

	errLaterSetup = errors.New("a later release of Lunar has written the setup on the disk")
)

func (d *diskSetup) empty() bool {
	return d.VolumeSettings == records.VolumeSettings{} &&
		len(d.BackupExempt)+len(d.Limits)+len(d.Hooks)+len(d.Schedules)+len(d.Tokens)+len(d.Revoked) == 0
}

func decodeDiskSetup(data []byte) (*diskSetup, error) {
	d := &diskSetup{}
	err := json.Unmarshal(data, d)
	if d.Version > formatVersion {
		return nil, errLaterSetup
	}
	if err := cmp.Or(err, d.check()); err != nil {
		return nil, err
	}
	if len(d.Tokens) > 2*records.MaxAPITokens || len(d.Revoked) > maxKnownTokens {
		return nil, errors.New("it has too many tokens")
	}
	ids := slices.Clone(d.Revoked)
	for _, id := range d.ScheduleIDs {
		ids = append(ids, id)
	}
	for i := range d.Tokens {
		t := &d.Tokens[i]
		if !records.ValidTokenName(t.Name) || !hashForm.MatchString(t.Hash) ||
			!slices.Contains(api.TokenRoles(), t.Role) {
			return nil, fmt.Errorf("token %.70q is malformed", t.Name)
		}
		t.VolumeIDs, ids = nil, append(ids, t.ID)
	}
	if slices.ContainsFunc(ids, func(id string) bool { return !idForm.MatchString(id) }) {
		return nil, errors.New("an ID is malformed")
	}
	return d, nil
}
