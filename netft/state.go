package netft

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"lunar/internal/durable"
	"lunar/netft/network"
)

// stateVersion is the only version of the StateFile.
const stateVersion = 1

// ErrState means that the StateFile is damaged.
var ErrState = errors.New("netft: the state file is damaged")

// savedState is the content of the StateFile.
type savedState struct {
	Peers    []Peer            `json:"peers"`
	Settings []network.Setting `json:"settings"`
	// Own has this node's addresses at the time, for AddressChange. Release 0.7 does not save them.
	Own []InterfaceAddress `json:"own"`
}

// stateEnvelope is the file's format: the state with a version and its SHA-256.
type stateEnvelope struct {
	Version int             `json:"version"`
	Sum     string          `json:"sum"`
	State   json.RawMessage `json:"state"`
}

// readState returns the saved state, which is empty if there is no file.
func readState(path string) (savedState, error) {
	if path == "" {
		return savedState{}, nil
	}
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return savedState{}, nil
	}
	if err != nil {
		return savedState{}, fmt.Errorf("netft: %w", err)
	}
	return decodeState(b)
}

func decodeState(b []byte) (savedState, error) {
	var e stateEnvelope
	if err := json.Unmarshal(b, &e); err != nil {
		return savedState{}, fmt.Errorf("%w: %w", ErrState, err)
	}
	sum := sha256.Sum256(e.State)
	if e.Version != stateVersion || e.Sum != hex.EncodeToString(sum[:]) {
		return savedState{}, fmt.Errorf("%w: version %d, or a checksum mismatch", ErrState, e.Version)
	}
	var s savedState
	if err := json.Unmarshal(e.State, &s); err != nil {
		return savedState{}, fmt.Errorf("%w: %w", ErrState, err)
	}
	return s, nil
}

func encodeState(s savedState) ([]byte, error) {
	b, err := json.Marshal(s)
	if err != nil {
		return nil, fmt.Errorf("netft: %w", err)
	}
	sum := sha256.Sum256(b)
	return json.Marshal(stateEnvelope{Version: stateVersion, Sum: hex.EncodeToString(sum[:]), State: b})
}

// writeState replaces the file atomically and durably.
func writeState(path string, s savedState) error {
	if path == "" {
		return nil
	}
	b, err := encodeState(s)
	if err != nil {
		return err
	}
	if err := durable.ReplaceFile(path, b, durable.Private); err != nil {
		return fmt.Errorf("netft: store the peers: %w", err)
	}
	return nil
}
